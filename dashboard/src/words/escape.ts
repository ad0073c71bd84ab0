// Bidirectional controls reorder the text around them, so they are shown as escapes such as \u{202e}.

const BIDI_CONTROL = /\p{Bidi_Control}/gu;

const code = (control: string) => `u{${control.charCodeAt(0).toString(16)}}`;

export function escapeBidi(text: string): string {
  return text.replace(BIDI_CONTROL, (control) => `\\${code(control)}`);
}

export function unescapeBidi(text: string): string {
  return text.replace(/\\u\{([0-9a-f]{3,4})\}/g, (escaped, hex: string) => {
    const character = String.fromCharCode(Number.parseInt(hex, 16));
    return escapeBidi(character) === escaped ? character : escaped;
  });
}

/** Parses JSON from the server, which writes these characters raw, and escapes them in every string. */
export function parseEscaped(json: string): unknown {
  return JSON.parse(json.replace(BIDI_CONTROL, (control) => `\\\\${code(control)}`));
}
