import "../clock.js";
import { test } from "node:test";
import { compare, NEWEST_SDKS } from "../differential.js";

test("install changes only the moment at which a request leaves", (t) => compare(t, NEWEST_SDKS));
