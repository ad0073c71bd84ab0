// The header's button that names the API key, and its dialog with the scopes and "Sign out".

import { useState } from "preact/hooks";
import { apiKey, keyVersion, signOut } from "../api/session.ts";
import type { KeyAction, KeyView, Resource } from "../api/types.ts";
import { currentKey, denialOf } from "../live/key.ts";
import { textOf } from "../words/names.ts";
import { patternsOf } from "../words/scopes.ts";
import { Dialog } from "./dialog.tsx";

const ACTIONS: [KeyAction, string][] = [
  ["read", "May read"],
  ["resources", "May change"],
  ["acquire", "May acquire"],
];

function scopeWords(key: KeyView, action: KeyAction): string {
  const patterns = patternsOf(key, action);
  return patterns.includes("*") ? "all resources" : patterns.map(textOf).join(", ") || "nothing";
}

function Facts({ of }: { of: KeyView }) {
  const rows = [
    ["Name", of.name],
    ["Id", of.id],
    ...ACTIONS.map(([action, label]) => [label, scopeWords(of, action)]),
    ["May manage the cluster", patternsOf(of, "cluster").length > 0 ? "yes" : "no"],
    [
      "Expires",
      of.expires_at_ms
        ? `${new Date(of.expires_at_ms).toISOString().slice(0, 16).replace("T", " ")} UTC`
        : "never",
    ],
  ];
  return (
    <dl class="key-facts break">
      {rows.map(([label, text]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{text}</dd>
        </div>
      ))}
    </dl>
  );
}

export function KeyButton() {
  const [open, setOpen] = useState(false);
  keyVersion.value; // Rerender when a key is entered.
  const key = currentKey.value;
  if (!apiKey()) return null;
  const close = () => setOpen(false);
  return (
    <>
      <button
        type="button"
        class="button small quiet key"
        aria-label={key ? `API key: ${key.name}` : "API key"}
        onClick={() => setOpen(true)}
      >
        <svg viewBox="0 0 16 16" aria-hidden="true">
          <circle cx="5" cy="11" r="3" />
          <path d="M7.2 8.8 14 2m-2.5 2.5 2 2" />
        </svg>
        <span>{key?.name ?? "API key"}</span>
      </button>
      {open && (
        <Dialog title="Your API key" onClose={close}>
          {key ? <Facts of={key} /> : <p>The node has not described this key.</p>}
          <p class="note">To use another key, sign out. Other tabs keep their own key.</p>
          <div class="actions">
            <button type="button" class="button" onClick={close}>
              Close
            </button>
            <button type="button" class="button primary" onClick={signOut}>
              Sign out
            </button>
          </div>
        </Dialog>
      )}
    </>
  );
}

/** Explains a page's disabled buttons, whose tooltips need a mouse. */
export function Denial({ of }: { of: Resource }) {
  const denial = denialOf(of);
  return denial ? <p class="denial why break">{denial}</p> : null;
}

/** Says that a page's lists and totals cover only what the key may read, if that is not everything. */
export function ScopeNote({ others }: { others: string }) {
  const key = currentKey.value;
  if (!key || patternsOf(key, "read").includes("*")) return null;
  return (
    <p class="note scope-note break">
      This API key can read only {scopeWords(key, "read")}. Other {others} are not included.
    </p>
  );
}
