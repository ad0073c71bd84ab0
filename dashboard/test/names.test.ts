import { expect, test } from "vitest";
import { nameOf, textOf } from "../src/words/names.ts";
import { nameError } from "../src/words/new-name.ts";

test("a name is shown as its text, which can be typed back", () => {
  const names = {
    "gpt-4.1": "gpt-4.1",
    "auth0|123": "auth0%7C123",
    müller: "m%C3%BCller",
    "a <b>": "a%20%3Cb%3E",
  };
  for (const [text, name] of Object.entries(names)) {
    expect([textOf(name), nameOf(text), nameOf(name), nameError(name)]).toEqual([text, name, name, ""]);
  }
  expect(textOf("m%C3%BC*")).toBe("mü*");
});

test("a name whose text would mislead stays encoded", () => {
  for (const name of ["50%25", "a%257Cb", "a%2A", "%20a", "a%0A", "a%E2%80%AEb", "a%E2%80%8B"]) {
    expect([textOf(name), nameOf(name), nameError(name)]).toEqual([name, name, ""]);
  }
});

test("an encoding that the server rejects is an error", () => {
  for (const text of ["50%", "a%2Fb", "a%7c", "%C3", "a*", "a "])
    expect(nameError(nameOf(text))).not.toBe("");
});
