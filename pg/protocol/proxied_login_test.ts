// Tests that a client cannot bypass pg_hba.conf through pgraft's router, a proxy in front of PostgreSQL. The server
// sees the router's address, and may apply a weaker rule than the client's own.
//
// By default, user "app" connects to database "shop" from 10.9.9.9, without encryption, through a router at 10.0.0.2.
// The router can't look up role memberships (`+staff`) or host names, so such a rule may or may not match. Behind NAT,
// the server sees yet another address, so a lenient rule for any other remote host counts as a risk too.
//
// A verdict is "fine" or the reason to refuse. "md5 but trust" means that the client's rule is md5 and the router's
// trust.

import { assertEquals } from "@std/assert";
import { ipBytes, present } from "../../base/mod.ts";
import { findEncryptedHbaBypass, findHbaBypass, fitsClientRule } from "./proxied_login.ts";
import type { HbaMatch, HbaOrigin } from "./hba_match.ts";
import { parseHba } from "./hba.ts";

const CLIENT = "10.9.9.9";
const ROUTER = "10.0.0.2";

function originOf(host: string, isServerHost: HbaMatch = "no"): HbaOrigin {
  const address = present(ipBytes(host), "an address");
  return { address, isSameHost: isServerHost, isSameNet: isServerHost };
}

interface Connection {
  readonly client?: string;
  readonly router?: string;
  /** Whether the router's address matches `samehost` and `samenet`. */
  readonly isRouterLocal?: HbaMatch;
  readonly user?: string;
  readonly database?: string;
  /** Whether it is a physical replication connection. */
  readonly isPhysical?: boolean;
  readonly encryption?: "none" | "tls" | "gss";
}

function summarize(bypass: ReturnType<typeof findHbaBypass>): string {
  if (bypass === null) return "fine";
  return bypass.kind === "differs" ? `${bypass.asked} but ${bypass.seen}` : bypass.kind;
}

/** The verdict on a connection under these lines of pg_hba.conf. */
function verdict(lines: readonly string[], connection: Connection = {}): string {
  const { user = "app", database = "shop", isPhysical = false } = connection;
  return summarize(findHbaBypass(parseHba(lines.join("\n")), {
    client: originOf(connection.client ?? CLIENT),
    seen: originOf(connection.router ?? ROUTER, connection.isRouterLocal),
    encryption: connection.encryption ?? "none",
    login: { user, database, isPhysical },
    guarded: ["postgres", "members"],
  }));
}

Deno.test("a login passes if one rule covers the client and the router", () => {
  assertEquals(verdict(["host all all 0.0.0.0/0 scram-sha-256"]), "fine");
  assertEquals(verdict(["host all all all scram-sha-256"]), "fine");
  assertEquals(verdict(["host all all 10.9.0.0 255.255.0.0 trust"], { router: "10.9.0.1" }), "fine");
  assertEquals(verdict(["host all all 2001:db8::/32 md5"], { client: "2001:db8::7", router: "2001:db8:1::1" }), "fine");
});

Deno.test("a login passes if the client and the router have rules with the same method", () => {
  assertEquals(verdict(["host all all 10.9.0.0/16 scram-sha-256", "host all all 10.0.0.0/24 scram-sha-256"]), "fine");
});

Deno.test("a login passes if the client is trusted, since no rule can be weaker", () => {
  assertEquals(verdict(["host all all 10.9.0.0/16 trust", "host all all all scram-sha-256"]), "fine");
});

Deno.test("a login is refused if only the router's address has a rule", () => {
  assertEquals(verdict(["host all all 10.0.0.2/32 trust"]), "no_entry");
  assertEquals(verdict(["host all all 10.0.0.0 255.255.255.0 trust"]), "no_entry");
  assertEquals(verdict(["host all all 2001:db8::/32 trust"], { router: "2001:db8:1::1" }), "no_entry");
  assertEquals(verdict(["host all all samehost trust"], { isRouterLocal: "yes" }), "no_entry");
  assertEquals(verdict(["host all all samenet trust"], { isRouterLocal: "maybe" }), "no_entry");
});

Deno.test("a login is refused, and not left to the server, if neither address has a rule", () => {
  assertEquals(verdict(["host all all samehost trust"], { isRouterLocal: "no" }), "no_entry");
});

Deno.test("a login is refused if only the client's address has a rule", () => {
  assertEquals(verdict(["host all all 10.9.0.0/16 trust"]), "no_proxy_entry");
});

Deno.test("a login is refused if the client's rule rejects it", () => {
  assertEquals(verdict(["host all all 10.9.9.9/32 reject", "host all all 10.7.0.1/32 md5"]), "rejected");
  assertEquals(verdict(["host all all 10.9.0.0/16 reject", "host all all all md5"]), "rejected");
});

Deno.test("a login is refused if the router's rule has another method than the client's", () => {
  const lines = ["host all all 10.0.0.0/24 trust", "host all all all scram-sha-256"];

  assertEquals(verdict(lines), "scram-sha-256 but trust");
});

Deno.test("a login is refused if the router's rule has other options than the client's", () => {
  const lines = ["host all all 10.9.0.0/16 cert clientcert=verify-full", "host all all all cert"];

  assertEquals(verdict(lines), "cert but cert");
});

Deno.test("a login is refused under ident, which would check the router's OS user", () => {
  assertEquals(verdict(["host all all all ident"]), "ident");
});

Deno.test("a login is refused if a rule for a host name may apply to only one of the addresses", () => {
  assertEquals(verdict(["host all all .example.com md5", "host all all all scram-sha-256"]), "md5 but scram-sha-256");
});

Deno.test("a login is refused if an included file may have any rule", () => {
  assertEquals(verdict(["include other.conf", "host all all all scram-sha-256"]), "unknown but unknown");
});

Deno.test("a group's rule is left to the server if no other remote address is admitted", () => {
  assertEquals(verdict(["host all +staff 10.0.0.0/8 md5"]), "fine");
  assertEquals(verdict(["host all all 127.0.0.1/32 md5", "host all +staff 10.0.0.0/8 md5"]), "fine");
});

Deno.test("a login is refused if a user outside the group could be admitted as another host", () => {
  const otherHost = "host all all 192.0.2.1/32 md5";

  assertEquals(verdict(["host all +staff 10.0.0.0/8 md5", otherHost]), "no_entry");
  assertEquals(verdict(["host all +staff all md5", "host all all 10.9.9.9/32 reject", otherHost]), "rejected");
});

Deno.test("a group's rejection is left to the server if it covers every admitted address", () => {
  assertEquals(verdict(["host all +barred 10.0.0.0/8 reject", "host all all 10.0.0.0/8 md5"]), "fine");
  assertEquals(verdict(["host all +barred all reject", "host all all 10.0.0.0/8 md5"]), "fine");
});

Deno.test("a login is refused if another address would escape a group's rejection", () => {
  assertEquals(verdict(["host all +barred 10.0.0.0/8 reject", "host all all all md5"]), "rejected");
});

const SUPERUSER = { user: "postgres" };

Deno.test("the superuser passes under a rule that names it and restricts its address", () => {
  const lines = ["host all postgres 10.9.9.9/32 scram-sha-256", "host all all all scram-sha-256"];

  assertEquals(verdict(lines, SUPERUSER), "fine");
});

Deno.test("the superuser is refused if a rule that does not name it may admit it", () => {
  assertEquals(verdict(["host all all 0.0.0.0/0 scram-sha-256"], SUPERUSER), "guarded");
  assertEquals(verdict(["host all all 10.9.0.0/16 md5", "host all all 10.7.0.1/32 md5"], SUPERUSER), "guarded");
  assertEquals(verdict(["host all +others all md5", "host all postgres 10.0.0.0/8 md5"], SUPERUSER), "guarded");
});

Deno.test("the superuser is refused under a rule for all addresses", () => {
  assertEquals(verdict(["host all postgres all scram-sha-256"], SUPERUSER), "guarded");
});

// The next tests check which logins a line matches. They put a line that trusts the router before md5 for everybody, so
// the verdict shows whether the line may apply.
const APPLIES = "md5 but trust";
const SKIPPED = "fine";

function effectOf(line: string, connection: Connection = {}): string {
  return verdict([line, "host all all all md5", "host replication all all md5"], connection);
}

Deno.test("a rule applies only to the databases that it lists", () => {
  assertEquals(effectOf("host other all 10.0.0.2/32 trust"), SKIPPED);
  assertEquals(effectOf("host shop,other all 10.0.0.2/32 trust"), APPLIES);
  assertEquals(effectOf("host shop, other all 10.0.0.2/32 trust"), APPLIES);
});

Deno.test("sameuser applies only to the database with the user's name", () => {
  assertEquals(effectOf("host sameuser all 10.0.0.2/32 trust", { database: "shop" }), SKIPPED);
  assertEquals(effectOf("host sameuser all 10.0.0.2/32 trust", { database: "app" }), APPLIES);
});

Deno.test("a rule that the router can't evaluate is assumed to apply", () => {
  assertEquals(effectOf("host samerole all 10.0.0.2/32 trust"), APPLIES);
  assertEquals(effectOf("host all +staff 10.0.0.2/32 trust"), APPLIES);
  assertEquals(effectOf("host all /^app 10.0.0.2/32 trust"), APPLIES);
  assertEquals(effectOf("host all @admins 10.0.0.2/32 trust"), APPLIES);
});

Deno.test("a quoted keyword or group is a plain name", () => {
  assertEquals(effectOf('host "sameuser" all 10.0.0.2/32 trust', { database: "app" }), SKIPPED);
  assertEquals(effectOf('host "sameuser" all 10.0.0.2/32 trust', { database: "sameuser" }), APPLIES);
  assertEquals(effectOf('host all "+staff" 10.0.0.2/32 trust'), SKIPPED);
});

Deno.test("a quoted name may contain spaces, commas and doubled quotes", () => {
  assertEquals(effectOf('host all "a ""b"", c" 10.0.0.2/32 trust', { user: 'a "b", c' }), APPLIES);
});

Deno.test("a comment hides only the rest of its line", () => {
  assertEquals(effectOf("host all all 10.0.0.2/32 trust # host all all all md5"), APPLIES);
  assertEquals(effectOf("# host all all 10.0.0.2/32 trust"), SKIPPED);
});

Deno.test("physical replication matches the keyword replication, but not all", () => {
  assertEquals(effectOf("host replication all 10.0.0.2/32 trust", { isPhysical: true }), APPLIES);
  assertEquals(effectOf("host all all 10.0.0.2/32 trust", { isPhysical: true }), SKIPPED);
});

Deno.test("the keyword replication does not match a database of that name", () => {
  assertEquals(effectOf("host replication all 10.0.0.2/32 trust", { database: "replication" }), SKIPPED);
});

Deno.test("a rule applies only to the encryption that its type allows", () => {
  assertEquals(effectOf("hostssl all all 10.0.0.2/32 trust", { encryption: "none" }), SKIPPED);
  assertEquals(effectOf("hostssl all all 10.0.0.2/32 trust", { encryption: "tls" }), APPLIES);
  assertEquals(effectOf("hostnossl all all 10.0.0.2/32 trust", { encryption: "tls" }), SKIPPED);
  assertEquals(effectOf("hostnossl all all 10.0.0.2/32 trust", { encryption: "gss" }), APPLIES);
  assertEquals(effectOf("hostgssenc all all 10.0.0.2/32 trust", { encryption: "gss" }), APPLIES);
  assertEquals(effectOf("hostnogssenc all all 10.0.0.2/32 trust", { encryption: "gss" }), SKIPPED);
});

/** The verdict on a TLS connection whose user and database the router can't read, so that it may be any login. */
function encryptedVerdict(lines: readonly string[]): string {
  const connection = { client: originOf(CLIENT), seen: originOf(ROUTER), encryption: "tls" } as const;
  return summarize(findEncryptedHbaBypass(parseHba(lines.join("\n")), connection));
}

Deno.test("an encrypted login passes if every login has the same method from both addresses", () => {
  const everybody = "hostssl all all all scram-sha-256";
  const oneLogin = ["hostssl shop app 10.9.0.0/16 scram-sha-256", "hostssl shop app 10.0.0.0/24 scram-sha-256"];

  assertEquals(encryptedVerdict([everybody]), "fine");
  assertEquals(encryptedVerdict(["hostssl all all 127.0.0.1/32 trust", everybody]), "fine");
  assertEquals(encryptedVerdict(oneLogin), "fine");
});

Deno.test("an encrypted login is refused under trust, because it may be the superuser's", () => {
  assertEquals(encryptedVerdict(["hostssl all all all trust"]), "trusted");
});

Deno.test("an encrypted login is refused if any one user has a weaker method through the router", () => {
  const lines = ["hostssl all monitor 10.0.0.0/24 trust", "hostssl all all all scram-sha-256"];

  assertEquals(encryptedVerdict(lines), "scram-sha-256 but trust");
});

Deno.test("an encrypted login is refused if some login is admitted only through the router", () => {
  const otherUsers = ["hostssl shop app 10.9.0.0/16 scram-sha-256", "hostssl shop all 10.0.0.0/24 scram-sha-256"];
  const ownDatabases = ["hostssl sameuser all 10.0.0.0/24 trust", "hostssl all app all scram-sha-256"];
  const replication = ["hostssl replication all 10.0.0.0/24 trust"];

  assertEquals(encryptedVerdict(otherUsers), "no_entry");
  assertEquals(encryptedVerdict(ownDatabases), "no_entry");
  assertEquals(encryptedVerdict(replication), "no_entry");
});

Deno.test("an encrypted login is refused if the client or the router has no rule at all", () => {
  assertEquals(encryptedVerdict(["hostssl all all 10.7.0.1/32 md5"]), "no_entry");
  assertEquals(encryptedVerdict(["hostssl all all 10.9.0.0/16 md5"]), "no_proxy_entry");
});

Deno.test("an encrypted login is refused if a user named like a database would escape a rejection", () => {
  const lines = ["hostssl sameuser all 10.9.0.0/16 reject", "hostssl shop all all scram-sha-256"];

  assertEquals(encryptedVerdict(lines), "rejected");
});

/** Whether the client's own rule explains that the server has admitted it without asking for a password. */
function explainsNoPassword(lines: readonly string[]): boolean {
  const authenticationOk = 0;
  const login = { user: "app", database: "shop", isPhysical: false };
  const proxied = { client: originOf(CLIENT), seen: originOf(ROUTER), encryption: "none", login, guarded: [] } as const;
  return fitsClientRule(parseHba(lines.join("\n")), proxied, authenticationOk);
}

const TRUSTED_OTHER_HOST = "host all all 192.0.2.1/32 trust";
const TRUSTED_GROUP = "host all +staff 10.0.0.0/8 trust";

Deno.test("a login without a password is accepted only if the client's address is trusted", () => {
  assertEquals(explainsNoPassword(["host all all 10.9.9.9/32 trust", TRUSTED_OTHER_HOST]), true);
  assertEquals(explainsNoPassword(["host all all 10.0.0.0/8 md5", TRUSTED_OTHER_HOST]), false);
});

Deno.test("a login without a password is credited to a trusted group only if no other host is trusted", () => {
  assertEquals(explainsNoPassword([TRUSTED_GROUP, "host all all all md5"]), true);
  assertEquals(explainsNoPassword([TRUSTED_GROUP, TRUSTED_OTHER_HOST, "host all all all md5"]), false);
});

Deno.test("a login without a password is refused if another address would escape a group's password", () => {
  assertEquals(explainsNoPassword(["host all +staff 10.0.0.0/8 md5", "host all all all trust"]), false);
});
