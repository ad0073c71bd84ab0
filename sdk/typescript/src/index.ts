/// <reference lib="esnext.disposable" preserve="true" />

export { RateQueue } from "./client.js";
export type { Deployment } from "./deployments.js";
export {
  AuthError,
  Blocked,
  ConfigurationError,
  Conflict,
  type ErrorDetails,
  IncompleteReport,
  LeaseLost,
  LoadTooLarge,
  NotFound,
  QueueFull,
  RateQueueError,
  Rejected,
  Unavailable,
  WaitTimeout,
} from "./errors.js";
export type { Fetch, FetchOptions, FetchTarget, RequestView, ResourceFunction } from "./fetch.js";
export type { Installation, InstallTable } from "./install.js";
export type { Lease } from "./lease.js";
export { presets } from "./presets.js";
export type { Resources } from "./resources.js";
export type { Templates } from "./templates.js";
export type * from "./types.js";
export { namePart } from "./validate.js";
