// Tests that a client cannot bypass pg_hba.conf through pgraft's router, a proxy in front of PostgreSQL. The server
// sees the router's address, and may apply a weaker rule than the client's own.
//
// By default, user "app" connects to database "shop" without encryption. The router can't look up role memberships
// (`+staff`) or host names, so such a rule may or may not match. Behind NAT, the server sees yet another address, so a
// lenient rule for any other remote host counts as a risk too.

import { assertEquals } from "@std/assert";
import { ipBytes, present } from "../../base/mod.ts";
import { findEncryptedHbaBypass, findHbaBypass, fitsClientRule, type HbaBypass } from "./proxied_login.ts";
import type { HbaMatch, HbaOrigin } from "./hba_match.ts";
import { parseHba } from "./hba.ts";

const CLIENT = "10.9.9.9";
const ROUTER = "10.0.0.2";
const OTHER_HOST = "192.0.2.1";

// Networks that contain only the client, only the router, and both.
const CLIENT_NET = "10.9.0.0/16";
const ROUTER_NET = "10.0.0.0/24";
const SHARED_NET = "10.0.0.0/8";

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

/** Why the router refuses a connection under these lines of pg_hba.conf, or null if it passes. */
function verdict(lines: readonly string[], connection: Connection = {}): HbaBypass | null {
  const { user = "app", database = "shop", isPhysical = false } = connection;
  return findHbaBypass(parseHba(lines.join("\n")), {
    client: originOf(connection.client ?? CLIENT),
    seen: originOf(connection.router ?? ROUTER, connection.isRouterLocal),
    encryption: connection.encryption ?? "none",
    login: { user, database, isPhysical },
    guarded: ["postgres", "members"], // The privileged roles.
  });
}

Deno.test("a login passes if one rule covers the client and the router", () => {
  assertEquals(verdict(["host all all 0.0.0.0/0 scram-sha-256"]), null);
  assertEquals(verdict(["host all all all scram-sha-256"]), null);
  assertEquals(verdict(["host all all 10.9.0.0 255.255.0.0 trust"], { router: "10.9.0.1" }), null);
  assertEquals(verdict(["host all all 2001:db8::/32 md5"], { client: "2001:db8::7", router: "2001:db8:1::1" }), null);
});

Deno.test("a login passes if the client and the router have rules with the same method", () => {
  assertEquals(verdict([`host all all ${CLIENT_NET} scram-sha-256`, `host all all ${ROUTER_NET} scram-sha-256`]), null);
});

Deno.test("a login passes if the client is trusted, since no rule can be weaker", () => {
  assertEquals(verdict([`host all all ${CLIENT_NET} trust`, "host all all all scram-sha-256"]), null);
});

Deno.test("a login is refused if only the router's address has a rule", () => {
  assertEquals(verdict([`host all all ${ROUTER}/32 trust`]), { kind: "no_entry" });
  assertEquals(verdict(["host all all 10.0.0.0 255.255.255.0 trust"]), { kind: "no_entry" });
  assertEquals(verdict(["host all all 2001:db8::/32 trust"], { router: "2001:db8:1::1" }), { kind: "no_entry" });
  assertEquals(verdict(["host all all samehost trust"], { isRouterLocal: "yes" }), { kind: "no_entry" });
  assertEquals(verdict(["host all all samenet trust"], { isRouterLocal: "maybe" }), { kind: "no_entry" });
});

Deno.test("a login is refused, and not left to the server, if neither address has a rule", () => {
  assertEquals(verdict(["host all all samehost trust"], { isRouterLocal: "no" }), { kind: "no_entry" });
});

Deno.test("a login is refused if only the client's address has a rule", () => {
  assertEquals(verdict([`host all all ${CLIENT_NET} trust`]), { kind: "no_proxy_entry" });
});

Deno.test("a login is refused if the client's rule rejects it", () => {
  assertEquals(verdict([`host all all ${CLIENT}/32 reject`, "host all all 10.7.0.1/32 md5"]), { kind: "rejected" });
  assertEquals(verdict([`host all all ${CLIENT_NET} reject`, "host all all all md5"]), { kind: "rejected" });
});

Deno.test("a login is refused if the router's rule has another method than the client's", () => {
  // `asked` is the method of the client's rule, and `seen` that of the rule which the server would apply.
  const lines = [`host all all ${ROUTER_NET} trust`, "host all all all scram-sha-256"];

  assertEquals(verdict(lines), { kind: "differs", asked: "scram-sha-256", seen: "trust" });
});

Deno.test("a login is refused if the router's rule has other options than the client's", () => {
  const lines = [`host all all ${CLIENT_NET} cert clientcert=verify-full`, "host all all all cert"];

  assertEquals(verdict(lines), { kind: "differs", asked: "cert", seen: "cert" });
});

Deno.test("a login is refused under ident, which would check the router's OS user", () => {
  assertEquals(verdict(["host all all all ident"]), { kind: "ident" });
});

Deno.test("a login is refused if a rule for a host name may apply to only one of the addresses", () => {
  assertEquals(
    verdict(["host all all .example.com md5", "host all all all scram-sha-256"]),
    { kind: "differs", asked: "md5", seen: "scram-sha-256" },
  );
});

Deno.test("a login is refused if an included file may have any rule", () => {
  assertEquals(
    verdict(["include other.conf", "host all all all scram-sha-256"]),
    { kind: "differs", asked: "unknown", seen: "unknown" },
  );
});

Deno.test("a group's rule is left to the server if no other remote address is admitted", () => {
  assertEquals(verdict([`host all +staff ${SHARED_NET} md5`]), null);
  assertEquals(verdict(["host all all 127.0.0.1/32 md5", `host all +staff ${SHARED_NET} md5`]), null);
});

Deno.test("a login is refused if a user outside the group could be admitted as another host", () => {
  // If "app" is not in the group, the client has no right to log in, but behind NAT it might pass for the other host.
  const otherHost = `host all all ${OTHER_HOST}/32 md5`;

  assertEquals(verdict([`host all +staff ${SHARED_NET} md5`, otherHost]), { kind: "no_entry" });
  assertEquals(
    verdict(["host all +staff all md5", `host all all ${CLIENT}/32 reject`, otherHost]),
    { kind: "rejected" },
  );
});

Deno.test("a group's rejection is left to the server if it covers every admitted address", () => {
  assertEquals(verdict([`host all +barred ${SHARED_NET} reject`, `host all all ${SHARED_NET} md5`]), null);
  assertEquals(verdict(["host all +barred all reject", `host all all ${SHARED_NET} md5`]), null);
});

Deno.test("a login is refused if another address would escape a group's rejection", () => {
  // If "app" is in the group, it must be rejected, but behind NAT only the second rule might match.
  assertEquals(verdict([`host all +barred ${SHARED_NET} reject`, "host all all all md5"]), { kind: "rejected" });
});

// A privileged role is "guarded": it needs a rule that names it and restricts its address.
const SUPERUSER = { user: "postgres" };

Deno.test("the superuser passes under a rule that names it and restricts its address", () => {
  const lines = [`host all postgres ${CLIENT}/32 scram-sha-256`, "host all all all scram-sha-256"];

  assertEquals(verdict(lines, SUPERUSER), null);
});

Deno.test("the superuser is refused if a rule that does not name it may admit it", () => {
  assertEquals(verdict(["host all all 0.0.0.0/0 scram-sha-256"], SUPERUSER), { kind: "guarded" });
  assertEquals(
    verdict([`host all all ${CLIENT_NET} md5`, "host all all 10.7.0.1/32 md5"], SUPERUSER),
    { kind: "guarded" },
  );
  assertEquals(
    verdict(["host all +others all md5", `host all postgres ${SHARED_NET} md5`], SUPERUSER),
    { kind: "guarded" },
  );
});

Deno.test("the superuser is refused under a rule for all addresses", () => {
  assertEquals(verdict(["host all postgres all scram-sha-256"], SUPERUSER), { kind: "guarded" });
});

// The next tests check which logins a line matches. They put a line that trusts the router before md5 for everybody, so
// the verdict shows whether the line may apply.
const APPLIES = { kind: "differs", asked: "md5", seen: "trust" } as const;
const SKIPPED = null;

function effectOf(line: string, connection: Connection = {}): HbaBypass | null {
  return verdict([line, "host all all all md5", "host replication all all md5"], connection);
}

Deno.test("a rule applies only to the databases that it lists", () => {
  assertEquals(effectOf(`host other all ${ROUTER}/32 trust`), SKIPPED);
  assertEquals(effectOf(`host shop,other all ${ROUTER}/32 trust`), APPLIES);
  assertEquals(effectOf(`host shop, other all ${ROUTER}/32 trust`), APPLIES);
});

Deno.test("sameuser applies only to the database with the user's name", () => {
  assertEquals(effectOf(`host sameuser all ${ROUTER}/32 trust`, { database: "shop" }), SKIPPED);
  assertEquals(effectOf(`host sameuser all ${ROUTER}/32 trust`, { database: "app" }), APPLIES);
});

Deno.test("a rule that the router can't evaluate is assumed to apply", () => {
  assertEquals(effectOf(`host samerole all ${ROUTER}/32 trust`), APPLIES);
  assertEquals(effectOf(`host all +staff ${ROUTER}/32 trust`), APPLIES);
  assertEquals(effectOf(`host all /^app ${ROUTER}/32 trust`), APPLIES);
  assertEquals(effectOf(`host all @admins ${ROUTER}/32 trust`), APPLIES);
});

Deno.test("a quoted keyword or group is a plain name", () => {
  assertEquals(effectOf(`host "sameuser" all ${ROUTER}/32 trust`, { database: "app" }), SKIPPED);
  assertEquals(effectOf(`host "sameuser" all ${ROUTER}/32 trust`, { database: "sameuser" }), APPLIES);
  assertEquals(effectOf(`host all "+staff" ${ROUTER}/32 trust`), SKIPPED);
});

Deno.test("a quoted name may contain spaces, commas and doubled quotes", () => {
  assertEquals(effectOf(`host all "a ""b"", c" ${ROUTER}/32 trust`, { user: 'a "b", c' }), APPLIES);
});

Deno.test("a comment hides only the rest of its line", () => {
  assertEquals(effectOf(`host all all ${ROUTER}/32 trust # host all all all md5`), APPLIES);
  assertEquals(effectOf(`# host all all ${ROUTER}/32 trust`), SKIPPED);
});

Deno.test("physical replication matches the keyword replication, but not all", () => {
  assertEquals(effectOf(`host replication all ${ROUTER}/32 trust`, { isPhysical: true }), APPLIES);
  assertEquals(effectOf(`host all all ${ROUTER}/32 trust`, { isPhysical: true }), SKIPPED);
});

Deno.test("the keyword replication does not match a database of that name", () => {
  assertEquals(effectOf(`host replication all ${ROUTER}/32 trust`, { database: "replication" }), SKIPPED);
});

Deno.test("a rule applies only to the encryption that its type allows", () => {
  assertEquals(effectOf(`hostssl all all ${ROUTER}/32 trust`, { encryption: "none" }), SKIPPED);
  assertEquals(effectOf(`hostssl all all ${ROUTER}/32 trust`, { encryption: "tls" }), APPLIES);
  assertEquals(effectOf(`hostnossl all all ${ROUTER}/32 trust`, { encryption: "tls" }), SKIPPED);
  assertEquals(effectOf(`hostnossl all all ${ROUTER}/32 trust`, { encryption: "gss" }), APPLIES);
  assertEquals(effectOf(`hostgssenc all all ${ROUTER}/32 trust`, { encryption: "gss" }), APPLIES);
  assertEquals(effectOf(`hostnogssenc all all ${ROUTER}/32 trust`, { encryption: "gss" }), SKIPPED);
});

/** The verdict on a TLS connection whose user and database the router can't read, so that it may be any login. */
function encryptedVerdict(lines: readonly string[]): HbaBypass | null {
  const connection = { client: originOf(CLIENT), seen: originOf(ROUTER), encryption: "tls" } as const;
  return findEncryptedHbaBypass(parseHba(lines.join("\n")), connection);
}

Deno.test("an encrypted login passes if every login has the same method from both addresses", () => {
  const everybody = "hostssl all all all scram-sha-256";
  const oneLogin = [`hostssl shop app ${CLIENT_NET} scram-sha-256`, `hostssl shop app ${ROUTER_NET} scram-sha-256`];

  assertEquals(encryptedVerdict([everybody]), null);
  assertEquals(encryptedVerdict(["hostssl all all 127.0.0.1/32 trust", everybody]), null);
  assertEquals(encryptedVerdict(oneLogin), null);
});

Deno.test("an encrypted login is refused under trust, because it may be the superuser's", () => {
  assertEquals(encryptedVerdict(["hostssl all all all trust"]), { kind: "trusted" });
});

Deno.test("an encrypted login is refused if any one user has a weaker method through the router", () => {
  const lines = [`hostssl all monitor ${ROUTER_NET} trust`, "hostssl all all all scram-sha-256"];

  assertEquals(encryptedVerdict(lines), { kind: "differs", asked: "scram-sha-256", seen: "trust" });
});

Deno.test("an encrypted login is refused if some login is admitted only through the router", () => {
  const otherUsers = [`hostssl shop app ${CLIENT_NET} scram-sha-256`, `hostssl shop all ${ROUTER_NET} scram-sha-256`];
  const ownDatabases = [`hostssl sameuser all ${ROUTER_NET} trust`, "hostssl all app all scram-sha-256"];
  const replication = [`hostssl replication all ${ROUTER_NET} trust`];

  assertEquals(encryptedVerdict(otherUsers), { kind: "no_entry" });
  assertEquals(encryptedVerdict(ownDatabases), { kind: "no_entry" });
  assertEquals(encryptedVerdict(replication), { kind: "no_entry" });
});

Deno.test("an encrypted login is refused if the client or the router has no rule at all", () => {
  assertEquals(encryptedVerdict(["hostssl all all 10.7.0.1/32 md5"]), { kind: "no_entry" });
  assertEquals(encryptedVerdict([`hostssl all all ${CLIENT_NET} md5`]), { kind: "no_proxy_entry" });
});

Deno.test("an encrypted login is refused if a user named like a database would escape a rejection", () => {
  // User "shop" must be rejected from the client's network, but would be admitted from the router's.
  const lines = [`hostssl sameuser all ${CLIENT_NET} reject`, "hostssl shop all all scram-sha-256"];

  assertEquals(encryptedVerdict(lines), { kind: "rejected" });
});

/** Whether the client's own rule explains that the server has admitted it without asking for a password. */
function explainsNoPassword(lines: readonly string[]): boolean {
  const authenticationOk = 0; // The code of the protocol's message AuthenticationOk.
  const login = { user: "app", database: "shop", isPhysical: false };
  const proxied = { client: originOf(CLIENT), seen: originOf(ROUTER), encryption: "none", login, guarded: [] } as const;
  return fitsClientRule(parseHba(lines.join("\n")), proxied, authenticationOk);
}

const TRUSTED_OTHER_HOST = `host all all ${OTHER_HOST}/32 trust`;
const TRUSTED_GROUP = `host all +staff ${SHARED_NET} trust`;

Deno.test("a login without a password is accepted only if the client's address is trusted", () => {
  assertEquals(explainsNoPassword([`host all all ${CLIENT}/32 trust`, TRUSTED_OTHER_HOST]), true);
  assertEquals(explainsNoPassword([`host all all ${SHARED_NET} md5`, TRUSTED_OTHER_HOST]), false);
});

Deno.test("a login without a password is credited to a trusted group only if no other host is trusted", () => {
  assertEquals(explainsNoPassword([TRUSTED_GROUP, "host all all all md5"]), true);
  assertEquals(explainsNoPassword([TRUSTED_GROUP, TRUSTED_OTHER_HOST, "host all all all md5"]), false);
});

Deno.test("a login without a password is refused if another address would escape a group's password", () => {
  assertEquals(explainsNoPassword([`host all +staff ${SHARED_NET} md5`, "host all all all trust"]), false);
});

function originOf(host: string, isServerHost: HbaMatch = "no"): HbaOrigin {
  const address = present(ipBytes(host), "an address");
  return { address, isSameHost: isServerHost, isSameNet: isServerHost };
}
