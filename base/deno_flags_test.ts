import { assertEquals } from "@std/assert";
import config from "../deno.json" with { type: "json" };
import { BUNDLE_FLAGS, PERMISSION_FLAGS, V8_FLAGS } from "./processes.ts";

const COMPILE = config.tasks.compile.command.split(" ");

Deno.test("the binary is compiled with the flags that the nodes of the tests run with", () => {
  assertEquals(COMPILE.filter((word) => word.startsWith("--v8")), [V8_FLAGS]);
});

Deno.test("the binary has the permissions of the bundle", () => {
  assertEquals(COMPILE.filter((word) => /^(?:-A$|--allow|--deny)/.test(word)), PERMISSION_FLAGS);
});

Deno.test("the bundle runs with the unstable features of deno.json", () => {
  assertEquals(
    BUNDLE_FLAGS.filter((flag) => flag.startsWith("--unstable")),
    config.unstable.map((name) => `--unstable-${name}`),
  );
});
