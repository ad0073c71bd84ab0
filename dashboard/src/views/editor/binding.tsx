// Connects the fields of the editor to its state, and marks each field as own or inherited.

import { type Edits, type Form, isChanged, type Settings, withText } from "../../words/form.ts";
import { isOwn, withInherited } from "../../words/inherit.ts";

export interface Editor {
  start: Settings;
  edits: Edits;
  form: Form;
  /** The paths of the own fields. Null if there is no template or plan to inherit from. */
  own: string[] | null;
  onEdits: (edits: Edits) => void;
}

export function InheritButton({ editor, path }: { editor: Editor; path: string }) {
  const inherit = (event: { currentTarget: HTMLElement }) => {
    // The button disappears, so the focus moves to its field.
    event.currentTarget.closest(".field, form")?.querySelector<HTMLElement>("input, select")?.focus();
    editor.onEdits(withInherited(editor.edits, editor.own ?? [], path));
  };
  return (
    <button type="button" class="inherit" onClick={inherit}>
      Inherit<span class="sr"> {path}</span>
    </button>
  );
}

function Origin({ editor, path }: { editor: Editor; path: string }) {
  if (!editor.own) return null;
  if (!isOwn(editor.own, path) && !isChanged(editor.form, editor.edits, path))
    return <span class="origin">Inherited</span>;
  return (
    <span class="origin own">
      Set here <InheritButton editor={editor} path={path} />
    </span>
  );
}

/** Returns the props of a text field or a select for a path. */
export function bind(editor: Editor, path: string, value = editor.form.texts.get(path) ?? "") {
  const onInput = (text: string) => editor.onEdits(withText(editor.edits, path, text));
  const origin = <Origin editor={editor} path={path} />;
  return { value, error: editor.form.errors.get(path), origin, onInput, onChange: onInput };
}
