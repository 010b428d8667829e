// ramd is the daemon of an earlier tool. Started under that name, pgraft accepts its command line:
// `ramd [start | stop] [OPTIONS]`. Options that ramd does not have are passed on as pgraft's settings.

import { assertEquals } from "@std/assert";
import { parseRamdFlags } from "./ramd_flags.ts";

Deno.test('parseRamdFlags() treats "start" as the default action', () => {
  for (const options of [[], ["-Dc", "ramd.conf"], ["--check"]]) {
    assertEquals(parseRamdFlags(["start", ...options]), parseRamdFlags(options));
  }
});

Deno.test('parseRamdFlags() keeps "start" where it is the value of a setting', () => {
  assertEquals(parseRamdFlags(["--node-name", "start"]).settings, ["--node-name", "start"]);
});

Deno.test('parseRamdFlags() accepts the same options after "stop"', () => {
  const options = ["-c", "ramd.conf", "--node-name", "stop"];

  assertEquals(parseRamdFlags(["stop", ...options]), { ...parseRamdFlags(options), action: "stop" });
});
