// Tests how the router applies pg_hba.conf. In a connection, `client` is the client's address, and `seen` is the
// router's address as the server sees it.
import { assertEquals } from "@std/assert";
import { AUTHENTICATION_CODE } from "../../pg/protocol/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../tests/kits/server/config/config_kit.ts";
import { routerAccessOf } from "../postgres/options.ts";
import { HbaCheck } from "./data_path/hba_check.ts";

Deno.test("behind NAT, pgraft's own rules admit no client to any database", async () => {
  const hba = "host all all 192.0.2.66/32 reject\nhost all all 192.0.2.9/32 scram-sha-256";
  const check = new HbaCheck({ ...routerAccessOf(await configFrom({ args: MINIMAL_ARGS })), hba });

  for (const client of ["192.0.2.66", "192.0.2.67"]) {
    for (const [database, isPhysical] of [["shop", false], ["postgres", false], ["", true]] as const) {
      const login = { user: "app", database, isPhysical };
      const connection = { client, seen: "192.0.2.1", server: "192.0.2.2", hbaVersions: [0] };
      assertEquals(
        check.judge({ ...connection, encryption: "none", login }, 0).kind,
        "refused",
        `${client} ${database}`,
      );
    }
  }
});

Deno.test("ident never authenticates a routed client", () => {
  const [local, remote] = ["127.0.0.1", "192.0.2.9"];
  const password = "host all all all scram-sha-256";
  const cases = [
    // The rules, the client, and the results for a readable login and for passthrough.
    ["host all all samehost ident", local, "refused", "refused"],
    [`host all all samehost "ident" map=staff\n${password}`, local, "refused", "refused"],
    [`host all +staff localhost ident\n${password}`, local, "refused", "refused"],
    [`host all all ${remote}/32 trust\nhost all all all ident`, remote, "refused", "refused"],
    [`host all other all ident\n${password}`, local, "password", "refused"],
    // Behind NAT, the server may see the router at this address.
    [`host all all 198.51.100.1/32 ident\n${password}`, local, "password", "refused"],
    [`host all all 198.51.100.1/32 ident\n${password}`, remote, "password", "refused"],
    [`host all all ::1/128 ident\n${password}`, remote, "password", "admitted"],
    ["local all all ident\nhost all all all trust", local, "admitted", "admitted"],
  ] as const;

  for (const [hba, client, ...expected] of cases) {
    const check = new HbaCheck({ hba, guarded: [] });
    const results = [{ user: "app", database: "shop", isPhysical: false }, null].map((login) => {
      const verdict = check.judge({
        client,
        seen: local,
        server: "127.0.0.2",
        hbaVersions: [0],
        encryption: "tls",
        login,
      }, 0);
      return verdict.kind === "admitted" && !verdict.allowsMethod(AUTHENTICATION_CODE.ok) ? "password" : verdict.kind;
    });
    assertEquals(results, expected, `${client}: ${hba}`);
  }
});

Deno.test("new rules apply even if they have the version of the previous ones, as after a restore", () => {
  const check = new HbaCheck({ hba: "", guarded: [] });
  const login = { user: "app", database: "shop", isPhysical: false };
  const connection = { client: "192.0.2.9", seen: "192.0.2.1", server: "192.0.2.2", hbaVersions: [3], login };
  check.setRules(new Map([[3, "host all all all scram-sha-256"]]));

  check.setRules(new Map([[3, "host all all 192.0.2.1/32 scram-sha-256"]]));

  assertEquals(check.judge({ ...connection, encryption: "tls" }, 0).kind, "refused");
});
