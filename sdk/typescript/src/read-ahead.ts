/** Reads a response body ahead of the application, so that a body that it ignores or leaves still ends. */

import type { Ending } from "./providers/attempt.js";
import { after } from "./time.js";

export interface Observer {
  /** Changes the body for the application, after `onChunk` has seen it. */
  filter?: { push(chunk: Uint8Array): Uint8Array; end(): Uint8Array } | undefined;
  onChunk(chunk: Uint8Array): void;
  /** The application sees the end only after this has settled. It may be called again. */
  onEnd(ending: Ending): Promise<void>;
  /** The application has left the buffer full for that long. It may still continue. */
  onIdle(idleMs: number): void;
}

export interface Source {
  read(): Promise<{ done?: boolean | undefined; value?: Uint8Array | undefined }>;
  cancel(reason: unknown): unknown;
}

export interface Bounds {
  bytes: number;
  /** Time for which the buffer may stay full, before and after the application's first read. */
  unreadMs: number;
  pausedMs: number;
}

/** Once its buffer has been full, it refers to the application's stream only during a read, so that can be collected. */
export class ReadAhead {
  /** Called the first time that the body cannot continue without the application. */
  onFull: (() => void) | undefined;
  readonly #chunks: Uint8Array[] = [];
  #bytes = 0;
  #isFilling = false;
  #wasRead = false;
  #isDropped = false;
  #end: { error: unknown } | "eof" | undefined;
  #wake: (() => void) | undefined;
  #stopTimer: (() => void) | undefined;

  constructor(
    private readonly source: Source,
    private readonly observer: Observer,
    private readonly bounds: Bounds,
  ) {
    void this.#fill();
  }

  /** Returns the next chunk, or undefined at the end. */
  async read(): Promise<Uint8Array | undefined> {
    this.#wasRead = true;
    while (this.#chunks.length === 0 && !this.#end) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
      this.#wake = undefined;
    }
    const chunk = this.#chunks.shift();
    if (!chunk && typeof this.#end === "object") throw this.#end.error;
    this.#bytes -= chunk?.byteLength ?? 0;
    if (!this.#isFilling && !this.#end) void this.#fill();
    return chunk;
  }

  async cancel(reason?: unknown): Promise<void> {
    this.#stopTimer?.();
    this.#chunks.length = 0;
    if (this.#end) return;
    await Promise.allSettled([this.observer.onEnd("closed"), this.source.cancel(reason)]);
  }

  /** Notes that the application cannot read any more. A body that fits the buffer still yields its usage. */
  drop(): void {
    this.#isDropped = true;
    if (!this.#isFilling) void this.cancel();
  }

  #add(chunk: Uint8Array | undefined): void {
    if (!chunk?.byteLength) return;
    this.#chunks.push(chunk);
    this.#bytes += chunk.byteLength;
  }

  async #fill(): Promise<void> {
    const { source, observer, bounds } = this;
    this.#isFilling = true;
    this.#stopTimer?.();
    try {
      while (!this.#end && this.#bytes < bounds.bytes) {
        const { done, value } = await source.read();
        if (done || !value) {
          this.#add(observer.filter?.end());
          await observer.onEnd("eof");
          this.#end = "eof";
        } else if (value.byteLength > 0) {
          observer.onChunk(value);
          this.#add(observer.filter?.push(value) ?? value);
        }
        this.#wake?.();
      }
    } catch (error) {
      this.#add(observer.filter?.end());
      await observer.onEnd("broken");
      this.#end = { error };
      this.#wake?.();
    }
    this.#isFilling = false;
    const idleMs = this.#wasRead ? bounds.pausedMs : bounds.unreadMs;
    if (this.#isDropped) this.drop();
    else if (!this.#end) {
      this.#stopTimer = after(idleMs, () => observer.onIdle(idleMs), true);
      this.onFull?.();
    }
    this.onFull = undefined;
  }
}
