/** Reading of small text files, such as keys and certificates. */

import { Buffer } from "node:buffer";
import { closeSync, openSync, readSync } from "node:fs";

/** Reads UTF-8, or UTF-16 with a byte order mark, and normalizes line ends. */
export function readText(path: string, bytesMax: number): string {
  const buffer = Buffer.allocUnsafe(bytesMax + 1);
  const file = openSync(path, "r");
  let size = 0;
  try {
    // A pipe or a device has no size to check in advance.
    for (let count = 1; count > 0 && size <= bytesMax; size += count) {
      count = readSync(file, buffer, size, buffer.length - size, null);
    }
  } finally {
    closeSync(file);
  }
  if (size > bytesMax) throw new Error(`${path} is larger than ${bytesMax >> 10} KiB`);

  const mark = buffer.toString("hex", 0, Math.min(size, 2));
  if (mark === "feff") buffer.subarray(0, size - (size % 2)).swap16();
  const text = buffer.toString(mark === "feff" || mark === "fffe" ? "utf16le" : "utf8", 0, size);
  // Joined files have a mark each.
  return text.replaceAll("\ufeff", "").replaceAll("\r\n", "\n");
}
