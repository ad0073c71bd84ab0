// Replaces the view while the page has no API key that may read it.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { keyRefusal, type Refusal, setKey, signOut, trimKey } from "../api/session.ts";
import { currentKey } from "../live/key.ts";
import { patternsOf } from "../words/scopes.ts";
import { Dialog } from "./dialog.tsx";
import { Empty, Problem } from "./parts.tsx";

const REASONS: Record<Refusal, string> = {
  missing: "",
  invalid: "The key was not accepted.",
  lost: "You were signed out, because your key has expired or was revoked.",
};

function KeyDialog({ reason, onClose }: { reason: string; onClose: () => void }) {
  const [text, setText] = useState("");
  const key = trimKey(text);
  // A header cannot have such characters, so the request would never reach the server.
  const isMalformed = /[^!-~]/.test(key);
  const submit = (event: Event) => {
    event.preventDefault();
    if (key && !isMalformed) setKey(key);
  };

  return (
    <Dialog title="API key" onClose={onClose}>
      <form onSubmit={submit}>
        <p class="muted">
          {reason} This server requires an API key. The page keeps it until the browser session ends, and
          sends it nowhere else.
        </p>
        <label class="field">
          <span>Key</span>
          <input
            type="password"
            autocomplete="off"
            spellcheck={false}
            placeholder="rq_…"
            value={text}
            onInput={(event) => setText(event.currentTarget.value)}
          />
        </label>
        {isMalformed && <Problem text="This is not a key: a key has only ASCII characters." />}
        <div class="actions">
          <button type="button" class="button" onClick={onClose}>
            Not now
          </button>
          <button type="submit" class="button primary" disabled={!key || isMalformed}>
            Use this key
          </button>
        </div>
      </form>
    </Dialog>
  );
}

function SignedOut({ refusal }: { refusal: Refusal }) {
  const [isAsking, setAsking] = useState(true);
  return (
    <>
      <h1 class="sr">Signed out</h1>
      <Empty title="This server requires an API key">
        <p>
          <button type="button" class="button primary" onClick={() => setAsking(true)}>
            Enter a key
          </button>
        </p>
      </Empty>
      {isAsking && <KeyDialog reason={REASONS[refusal]} onClose={() => setAsking(false)} />}
    </>
  );
}

export function KeyGate({ needsRead, children }: { needsRead: boolean; children: ComponentChildren }) {
  const [refusal, key] = [keyRefusal.value, currentKey.value];
  if (refusal) return <SignedOut refusal={refusal} />;
  if (!needsRead || !key || patternsOf(key, "read").length > 0) return <>{children}</>;
  return (
    <>
      <h1 class="sr">No access</h1>
      <Empty title="This API key may not read anything">
        <p class="break">
          The dashboard needs the scope <code>read</code>, which the key "{key.name}" does not have.
        </p>
        <p>
          <button type="button" class="button primary" onClick={signOut}>
            Use another key
          </button>
        </p>
      </Empty>
    </>
  );
}
