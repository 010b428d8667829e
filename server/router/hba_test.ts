import { assertEquals } from "@std/assert";
import { configFrom, MINIMAL_ARGS } from "../../tests/kits/server/config/config_kit.ts";
import { routerAccessOf } from "../ha/local_postgres.ts";
import { HbaCheck } from "./loop/hba_check.ts";

Deno.test("behind NAT, pgraft's own rules admit no client to any database", async () => {
  const hba = "host all all 192.0.2.66/32 reject\nhost all all 192.0.2.9/32 scram-sha-256";
  const check = new HbaCheck({ ...routerAccessOf(await configFrom({ args: MINIMAL_ARGS })), hba });
  for (const client of ["192.0.2.66", "192.0.2.67"]) {
    for (const [database, isPhysical] of [["shop", false], ["postgres", false], ["", true]] as const) {
      const login = { user: "app", database, isPhysical };
      const way = { client, seen: "192.0.2.1", server: "192.0.2.2", hbaVersions: [0] };
      assertEquals(check.judge({ ...way, encryption: "none", login }, 0).kind, "refused", `${client} ${database}`);
    }
  }
});
