// Like BusyBox, pgraft emulates the tools ramd and ramctrl when it is started under one of their names.

import { assertEquals } from "@std/assert";
import { resolveInvocation } from "./program_name.ts";

Deno.test("resolveInvocation() selects pgraft by default, whatever the executable's directory is called", () => {
  assertEquals(resolveInvocation("/usr/bin/pgraft", ["serve"]), { program: "pgraft", args: ["serve"] });
  assertEquals(resolveInvocation("/opt/ramd/pgraft-linux", ["ctl"]), { program: "pgraft", args: ["ctl"] });
});

Deno.test("resolveInvocation() selects ramd for an executable of that name", () => {
  assertEquals(resolveInvocation("./ramd", ["-D"]), { program: "ramd", args: ["-D"] });
});

Deno.test("resolveInvocation() turns ramctrl into pgraft ctl --ramctrl", () => {
  assertEquals(resolveInvocation("ramctrl", ["status"]), { program: "pgraft", args: ["ctl", "--ramctrl", "status"] });
});

Deno.test("resolveInvocation() takes the name from --program-name, which a launcher passes to deno", () => {
  assertEquals(resolveInvocation("deno", ["--program-name=ramd", "-D"]), { program: "ramd", args: ["-D"] });
  assertEquals(resolveInvocation("deno", ["--program-name=ramctrl"]), {
    program: "pgraft",
    args: ["ctl", "--ramctrl"],
  });
});
