import { assertEquals } from "@std/assert";
import config from "../../deno.json" with { type: "json" };
import { BUNDLE_FLAGS } from "./deno_flags.ts";

Deno.test("the bundle runs with the unstable features of deno.json", () => {
  assertEquals(
    BUNDLE_FLAGS.filter((flag) => flag.startsWith("--unstable")),
    config.unstable.map((name) => `--unstable-${name}`),
  );
});
