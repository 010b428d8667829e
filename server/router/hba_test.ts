// PostgreSQL sees only the router's address, so the router itself checks each client's address against pg_hba.conf. In
// a connection, `seen` is the router's address as the server sees it, and `hbaVersions` selects the rules: 0 stands for
// the node's own file, and higher numbers for the cluster's versions.
import { assertEquals } from "@std/assert";
import { AUTHENTICATION_CODE } from "../../pg/protocol/mod.ts";
import { configFrom, MINIMAL_ARGS } from "../../tests/kits/server/config/config_kit.ts";
import { routerAccessOf } from "../postgres/options.ts";
import { HbaCheck, type RelayedConnection } from "./data_path/hba_check.ts";

const NOW_MS = 0;
// The router runs on this machine.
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
/** `guarded` lists roles such as the superuser, for which a remote client needs a rule that names the role. */
const NO_PRIVILEGED_ROLES = { guarded: [] };
const PASSWORD_RULE = "host all all all scram-sha-256";

// The server's pg_hba.conf begins with rules such as these, which match every address:
//
//     host replication +GROUP_OF_NODES all scram-sha-256
//     host postgres    +GROUP_OF_NODES all scram-sha-256
//
// A router cannot tell who is in a group, so it must judge by the operator's rules alone.
Deno.test("the rules that pgraft adds for its own nodes admit no client that the operator's rules refuse", async () => {
  const rejected = "192.0.2.66";
  const unlisted = "192.0.2.67";
  const hba = `host all all ${rejected}/32 reject\nhost all all ${REMOTE}/32 scram-sha-256`;
  const check = new HbaCheck({ ...routerAccessOf(await configFrom({ args: MINIMAL_ARGS })), hba });
  // The last two are the logins that those rules could match.
  const logins = [LOGIN, { ...LOGIN, database: "postgres" }, { ...LOGIN, database: "", isPhysical: true }];

  for (const client of [rejected, unlisted]) {
    for (const login of logins) {
      const verdict = check.judge({ ...CONNECTION, client, login, encryption: "none" }, NOW_MS);

      assertEquals(verdict.kind, "refused", `${client} ${login.database}`);
    }
  }
});

Deno.test("new rules apply even if they have the version of the previous ones, as after a restore", () => {
  const check = new HbaCheck({ hba: "", ...NO_PRIVILEGED_ROLES });
  const version = 3;
  check.setRules(new Map([[version, PASSWORD_RULE]]));

  // The new rule admits the router's address, but no longer the client's.
  check.setRules(new Map([[version, `host all all ${CONNECTION.seen}/32 scram-sha-256`]]));

  assertEquals(check.judge({ ...CONNECTION, hbaVersions: [version] }, NOW_MS).kind, "refused");
});

// The ident method would authenticate the router's process instead of the client, so it must never apply.

type Outcome = "refused" | "needs password" | "admitted";

/** The addresses of a client on the server's machine, and of one elsewhere. The router is on the server's machine. */
const LOCAL_CLIENT = { client: LOCAL, seen: LOCAL, server: "127.0.0.2" };
const REMOTE_CLIENT = { ...LOCAL_CLIENT, client: REMOTE };

/**
 * Judges the user "app" twice: with a login that the router can read, and with TLS passthrough, where it sees neither
 * the login nor the server's authentication request.
 */
function outcomesFor(addresses: typeof LOCAL_CLIENT, ...rules: string[]): Record<"readable" | "passthrough", Outcome> {
  const check = new HbaCheck({ hba: rules.join("\n"), ...NO_PRIVILEGED_ROLES });
  const judge = (login: RelayedConnection["login"]): Outcome => {
    const verdict = check.judge({ ...CONNECTION, ...addresses, login }, NOW_MS);
    if (verdict.kind === "refused") return "refused";
    return verdict.allowsMethod(AUTHENTICATION_CODE.ok) ? "admitted" : "needs password";
  };
  return { readable: judge(LOGIN), passthrough: judge(null) };
}

const ALWAYS_REFUSED = { readable: "refused", passthrough: "refused" } as const;

Deno.test("a client is refused if an ident rule may match it", () => {
  assertEquals(outcomesFor(LOCAL_CLIENT, "host all all samehost ident"), ALWAYS_REFUSED);
  assertEquals(outcomesFor(LOCAL_CLIENT, 'host all all samehost "ident" map=staff', PASSWORD_RULE), ALWAYS_REFUSED);
  assertEquals(outcomesFor(LOCAL_CLIENT, "host all +staff localhost ident", PASSWORD_RULE), ALWAYS_REFUSED);
});

Deno.test("a trusted client is refused if an ident rule matches the router", () => {
  const outcomes = outcomesFor(REMOTE_CLIENT, `host all all ${REMOTE}/32 trust`, "host all all all ident");

  assertEquals(outcomes, ALWAYS_REFUSED);
});

Deno.test("an ident rule for another user refuses only passthrough, which hides the user", () => {
  const outcomes = outcomesFor(LOCAL_CLIENT, "host all other all ident", PASSWORD_RULE);

  assertEquals(outcomes, { readable: "needs password", passthrough: "refused" });
});

Deno.test("an ident rule for another machine refuses only passthrough, where NAT could make it apply", () => {
  for (const addresses of [LOCAL_CLIENT, REMOTE_CLIENT]) {
    const outcomes = outcomesFor(addresses, "host all all 198.51.100.1/32 ident", PASSWORD_RULE);

    assertEquals(outcomes, { readable: "needs password", passthrough: "refused" }, addresses.client);
  }
});

Deno.test("an ident rule for a loopback address that the router does not use refuses nobody", () => {
  // The router connects from 127.0.0.1.
  const outcomes = outcomesFor(REMOTE_CLIENT, "host all all ::1/128 ident", PASSWORD_RULE);

  // With passthrough, the router leaves it to the server to ask for the password.
  assertEquals(outcomes, { readable: "needs password", passthrough: "admitted" });
});

Deno.test("an ident rule for Unix sockets refuses nobody", () => {
  const outcomes = outcomesFor(LOCAL_CLIENT, "local all all ident", "host all all all trust");

  assertEquals(outcomes, { readable: "admitted", passthrough: "admitted" });
});
