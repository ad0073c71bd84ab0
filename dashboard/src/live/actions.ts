// Pauses, resumes and releases. Each states what the user saw, so that the server rejects it if that has changed.

import { leasePath, resourcePath } from "../api/client.ts";
import type { Lease, Pause } from "../api/types.ts";
import { unescapeBidi } from "../words/escape.ts";
import { textOf } from "../words/names.ts";
import { write } from "./outcome.ts";
import type { ResourceModel } from "./resource.ts";

/** Also refreshes the page after a rejection, which means that the page was out of date. */
function post(model: ResourceModel, path: string, body: object, message: string): Promise<void> {
  return write(path, { method: "POST", body, message }).finally(() => model.refresh());
}

/** Pauses a resource that has no manual pause. */
export function pause(model: ResourceModel, forMs?: number, reason?: string): Promise<void> {
  const body = { for_ms: forMs, reason, if_pause: {} };
  return post(model, resourcePath(model.name, "/pause"), body, `${textOf(model.name)} was paused.`);
}

/** Ends the pause that the page shows, if any, and resets the provider's feedback. */
export function resume(model: ResourceModel, shown: Pause | null | undefined): Promise<void> {
  const body = { if_pause: { ...shown, reason: shown?.reason && unescapeBidi(shown.reason) } };
  const message = shown ? `${textOf(model.name)} was resumed.` : "The provider's feedback was reset.";
  return post(model, resourcePath(model.name, "/resume"), body, message);
}

/** Cancels a lease, unless it has been granted. */
export function cancel(model: ResourceModel, { id }: Lease): Promise<void> {
  return post(model, leasePath(id, "/release"), { if_waiting: true }, `Lease ${id} has ended.`);
}

export function revoke(model: ResourceModel, { id }: Lease): Promise<void> {
  return post(model, leasePath(id, "/release"), {}, `Lease ${id} has ended.`);
}
