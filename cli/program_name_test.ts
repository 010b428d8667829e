import { assertEquals } from "@std/assert";
import { resolveInvocation } from "./program_name.ts";

Deno.test("the program acts by the name that it or its launcher was called by", () => {
  for (
    const [line, meant] of Object.entries({
      "/usr/bin/pgraft serve": "pgraft serve",
      "/opt/ramd/pgraft-linux ctl": "pgraft ctl",
      "./ramd -D": "ramd -D",
      "ramctrl status": "pgraft ctl --ramctrl status",
      "deno --program-name=ramd -D": "ramd -D",
      "deno --program-name=ramctrl": "pgraft ctl --ramctrl",
    })
  ) {
    const [calledAs = "", ...words] = line.split(" ");
    const { program, args } = resolveInvocation(calledAs, words);
    assertEquals([program, ...args].join(" "), meant);
  }
});
