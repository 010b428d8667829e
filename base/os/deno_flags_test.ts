import { assertEquals } from "@std/assert";
import config from "../../deno.json" with { type: "json" };
import { BUNDLE_FLAGS } from "./deno_flags.ts";

Deno.test("BUNDLE_FLAGS enables the same unstable features as deno.json", () => {
  // The released bundle runs with --no-config, so its flags have to repeat them.
  const expected = config.unstable.map((feature) => `--unstable-${feature}`);

  const unstableFlags = BUNDLE_FLAGS.filter((flag) => flag.startsWith("--unstable"));

  assertEquals(unstableFlags, expected);
});
