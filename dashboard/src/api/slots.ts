// Decides which tabs may keep an event stream open. Over HTTP/1.1 a browser has six connections to a
// node for all of its tabs, so six streams would block every other request.

/** Leaves half of the connections for requests and for the polls of other tabs. */
const STREAMS_MAX = 3;

/** `stream`: keep a connection. `poll`: connect briefly now and then. `sleep`: stay disconnected. */
export type Mode = "stream" | "poll" | "sleep";

export interface Slot {
  readonly mode: Mode;
  /** Calls `onChange` whenever the mode changes. Returns a function that releases the slot. */
  join(onChange: () => void): () => void;
}

interface Notice {
  tab: number;
  wants: boolean;
}

/** The most recently used visible tabs stream. Web Locks cannot do this, because they need HTTPS. */
export class TabSlot implements Slot {
  readonly #tab = Math.random();
  /** Visible tabs that were used after this one. */
  readonly #newer = new Set<number>();

  get mode(): Mode {
    if (document.hidden) return "sleep";
    return this.#newer.size < STREAMS_MAX ? "stream" : "poll";
  }

  join(onChange: () => void): () => void {
    const channel = new BroadcastChannel("ratequeue-streams");
    const listeners = new AbortController();
    const { signal } = listeners;
    let known = this.mode;
    const update = () => {
      if (this.mode === known) return;
      known = this.mode;
      onChange();
    };
    const announce = (wants: boolean) => channel.postMessage({ tab: this.#tab, wants } satisfies Notice);
    const claim = () => {
      this.#newer.clear();
      announce(!document.hidden);
      update();
    };

    channel.onmessage = ({ data }: MessageEvent<Notice>) => {
      if (data.wants) this.#newer.add(data.tab);
      else this.#newer.delete(data.tab);
      update();
    };
    document.addEventListener("visibilitychange", claim, { signal });
    addEventListener("focus", claim, { signal });
    addEventListener("pagehide", () => announce(false), { signal });
    claim();
    return () => {
      listeners.abort();
      announce(false);
      channel.close();
    };
  }
}
