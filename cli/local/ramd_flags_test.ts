import { assertEquals } from "@std/assert";
import { parseRamdFlags } from "./ramd_flags.ts";

Deno.test("ramd start is the same as ramd", () => {
  for (const args of [[], ["-Dc", "ramd.conf"], ["--check"]]) {
    assertEquals(parseRamdFlags(["start", ...args]), parseRamdFlags(args));
  }
});

Deno.test("ramd keeps the word start where it is the value of a setting", () => {
  assertEquals(parseRamdFlags(["--node-name", "start"]).settings, ["--node-name", "start"]);
});

Deno.test("ramd stop takes the options of ramd start", () => {
  const args = ["-c", "ramd.conf", "--node-name", "stop"];

  assertEquals(parseRamdFlags(["stop", ...args]), { ...parseRamdFlags(args), action: "stop" });
});
