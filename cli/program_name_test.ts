import { assertEquals } from "@std/assert";
import { resolveInvocation } from "./program_name.ts";

Deno.test("resolveInvocation() selects the program by the name of the executable or its launcher", () => {
  const invocations = {
    "/usr/bin/pgraft serve": "pgraft serve",
    "/opt/ramd/pgraft-linux ctl": "pgraft ctl",
    "./ramd -D": "ramd -D",
    "ramctrl status": "pgraft ctl --ramctrl status",
    "deno --program-name=ramd -D": "ramd -D",
    "deno --program-name=ramctrl": "pgraft ctl --ramctrl",
  };

  for (const [line, expected] of Object.entries(invocations)) {
    const [calledAs = "", ...words] = line.split(" ");
    const { program, args } = resolveInvocation(calledAs, words);
    assertEquals([program, ...args].join(" "), expected);
  }
});
