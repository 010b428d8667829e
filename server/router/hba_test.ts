// PostgreSQL sees only the router's address, so the router itself checks each client's address against pg_hba.conf. In
// a connection, `seen` is the router's address as the server sees it, and `hbaVersions` selects the rules: 0 stands for
// the node's own file, and higher numbers for the cluster's versions.
import { assertEquals } from "@std/assert";
import { AUTHENTICATION_CODE } from "../../pg/protocol/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../tests/kits/server/config/config_kit.ts";
import { routerAccessOf } from "../postgres/options.ts";
import { HbaCheck, type RelayedConnection } from "./data_path/hba_check.ts";

const NOW_MS = 0;
const LOCAL = "127.0.0.1";
const REMOTE = "192.0.2.9";
const LOGIN = { user: "app", database: "shop", isPhysical: false };
const CONNECTION: RelayedConnection = {
  client: REMOTE,
  seen: "192.0.2.1",
  server: "192.0.2.2",
  hbaVersions: [0],
  encryption: "tls",
  login: LOGIN,
};
const PASSWORD_RULE = "host all all all scram-sha-256";

Deno.test("the rules that pgraft adds for its own nodes admit no client that the operator's rules refuse", async () => {
  const rejected = "192.0.2.66";
  const unlisted = "192.0.2.67";
  const hba = `host all all ${rejected}/32 reject\nhost all all ${REMOTE}/32 scram-sha-256`;
  const check = new HbaCheck({ ...routerAccessOf(await configFrom({ args: MINIMAL_ARGS })), hba });
  const logins = [LOGIN, { ...LOGIN, database: "postgres" }, { ...LOGIN, database: "", isPhysical: true }];

  for (const client of [rejected, unlisted]) {
    for (const login of logins) {
      const verdict = check.judge({ ...CONNECTION, client, login, encryption: "none" }, NOW_MS);

      assertEquals(verdict.kind, "refused", `${client} ${login.database}`);
    }
  }
});

Deno.test("new rules apply even if they have the version of the previous ones, as after a restore", () => {
  const check = new HbaCheck({ hba: "", guarded: [] });
  const version = 3;
  check.setRules(new Map([[version, PASSWORD_RULE]]));

  check.setRules(new Map([[version, `host all all ${CONNECTION.seen}/32 scram-sha-256`]]));

  assertEquals(check.judge({ ...CONNECTION, hbaVersions: [version] }, NOW_MS).kind, "refused");
});

// The ident method would authenticate the router's process instead of the client, so it must never apply.

type Outcome = "refused" | "needs password" | "admitted";

/**
 * Judges a client of a router on the server's machine twice: with a login that the router can read, and with TLS
 * passthrough, where it sees neither the login nor the server's authentication request.
 */
function outcomesFor(client: string, ...rules: string[]): { readable: Outcome; passthrough: Outcome } {
  const check = new HbaCheck({ hba: rules.join("\n"), guarded: [] });
  const judge = (login: RelayedConnection["login"]): Outcome => {
    const verdict = check.judge({ ...CONNECTION, client, seen: LOCAL, server: "127.0.0.2", login }, NOW_MS);
    if (verdict.kind === "refused") return "refused";
    return verdict.allowsMethod(AUTHENTICATION_CODE.ok) ? "admitted" : "needs password";
  };
  return { readable: judge(LOGIN), passthrough: judge(null) };
}

const ALWAYS_REFUSED = { readable: "refused", passthrough: "refused" } as const;

Deno.test("a client is refused if an ident rule may match it", () => {
  assertEquals(outcomesFor(LOCAL, "host all all samehost ident"), ALWAYS_REFUSED);
  assertEquals(outcomesFor(LOCAL, 'host all all samehost "ident" map=staff', PASSWORD_RULE), ALWAYS_REFUSED);
  assertEquals(outcomesFor(LOCAL, "host all +staff localhost ident", PASSWORD_RULE), ALWAYS_REFUSED);
});

Deno.test("a trusted client is refused if an ident rule matches the router", () => {
  assertEquals(outcomesFor(REMOTE, `host all all ${REMOTE}/32 trust`, "host all all all ident"), ALWAYS_REFUSED);
});

Deno.test("an ident rule for another user refuses only passthrough, which hides the user", () => {
  const outcomes = outcomesFor(LOCAL, "host all other all ident", PASSWORD_RULE);

  assertEquals(outcomes, { readable: "needs password", passthrough: "refused" });
});

Deno.test("an ident rule for another machine refuses only passthrough, where NAT could make it apply", () => {
  for (const client of [LOCAL, REMOTE]) {
    const outcomes = outcomesFor(client, "host all all 198.51.100.1/32 ident", PASSWORD_RULE);

    assertEquals(outcomes, { readable: "needs password", passthrough: "refused" }, client);
  }
});

Deno.test("an ident rule for a loopback address that the router does not use refuses nobody", () => {
  const outcomes = outcomesFor(REMOTE, "host all all ::1/128 ident", PASSWORD_RULE);

  assertEquals(outcomes, { readable: "needs password", passthrough: "admitted" });
});

Deno.test("an ident rule for Unix sockets refuses nobody", () => {
  const outcomes = outcomesFor(LOCAL, "local all all ident", "host all all all trust");

  assertEquals(outcomes, { readable: "admitted", passthrough: "admitted" });
});
