// Tests that a client cannot bypass pg_hba.conf through the router: the server sees the router's address, and may apply
// a weaker rule than the client's own. "md5 but trust" means that the client's rule is md5 and the router's is trust.

import { assertEquals } from "@std/assert";
import { ipBytes, present } from "../../base/mod.ts";
import { findEncryptedHbaBypass, findHbaBypass, fitsClientRule } from "./proxied_login.ts";
import type { HbaMatch, HbaOrigin } from "./hba_match.ts";
import { parseHba } from "./hba.ts";

/** The router's node, as the server sees it. */
const NODE = "10.0.0.2";

/** The code with which a server admits a client without asking for a password. */
const AUTHENTICATION_OK = 0;

function originOf(host: string, isSame: HbaMatch = "no"): HbaOrigin {
  const address = present(ipBytes(host), "an address");
  return { address, isSameHost: isSame, isSameNet: isSame };
}

/** Overrides for the default connection: user "app" to database "shop" from 10.9.9.9, without encryption. */
interface Connection {
  readonly from?: string;
  readonly seen?: string;
  readonly isSame?: HbaMatch;
  readonly user?: string;
  readonly database?: string;
  readonly isPhysical?: boolean;
  readonly encryption?: "none" | "tls" | "gss";
}

function objectionOf(text: string, connection: Connection): string {
  const { user = "app", database = "shop", isPhysical = false } = connection;
  const objection = findHbaBypass(parseHba(text), {
    client: originOf(connection.from ?? "10.9.9.9"),
    seen: originOf(connection.seen ?? NODE, connection.isSame),
    encryption: connection.encryption ?? "none",
    login: { user, database, isPhysical },
    guarded: ["postgres", "members"],
  });
  return summarize(objection);
}

function summarize(objection: ReturnType<typeof findHbaBypass>): string {
  if (objection === null) return "fine";
  return objection.kind === "differs" ? `${objection.asked} but ${objection.seen}` : objection.kind;
}

/** The content of pg_hba.conf, the connection, and the expected objection, or "fine" for none. */
const CASES: readonly (readonly [string, Connection, string])[] = [
  ["host all all 0.0.0.0/0 scram-sha-256", {}, "fine"],
  ["host all all all scram-sha-256", {}, "fine"],
  ["host all all 10.0.0.2/32 trust", {}, "no_entry"],
  ["host all all samehost trust", { isSame: "yes" }, "no_entry"],
  ["host all all samenet trust", { isSame: "maybe" }, "no_entry"],
  // Behind NAT the server sees another address than the router's, so nothing is left to it.
  ["host all all samehost trust", {}, "no_entry"],
  ["host all all 10.9.0.0/16 trust", {}, "no_proxy_entry"],
  ["host all all 10.9.9.9/32 reject\nhost all all 10.7.0.1/32 md5", {}, "rejected"],
  ["host all all 10.9.0.0/16 md5\nhost all all 10.7.0.1/32 md5", { user: "postgres" }, "guarded"],
  ["host all +staff 10.0.0.0/8 md5", {}, "fine"],
  ["host all all 127.0.0.1/32 md5\nhost all +staff 10.0.0.0/8 md5", {}, "fine"],
  ["host all +staff 10.0.0.0/8 md5\nhost all all 192.0.2.1/32 md5", {}, "no_entry"],
  ["host all +staff all md5\nhost all all 10.9.9.9/32 reject\nhost all all 192.0.2.1/32 md5", {}, "rejected"],
  ["host all all 10.9.0.0/16 reject\nhost all all all md5", {}, "rejected"],
  ["host all +barred 10.0.0.0/8 reject\nhost all all all md5", {}, "rejected"],
  ["host all +barred 10.0.0.0/8 reject\nhost all all 10.0.0.0/8 md5", {}, "fine"],
  ["host all +barred all reject\nhost all all 10.0.0.0/8 md5", {}, "fine"],
  ["host all all 10.0.0.0/24 trust\nhost all all all scram-sha-256", {}, "scram-sha-256 but trust"],
  ["host all all 10.9.0.0/16 trust\nhost all all all scram-sha-256", {}, "fine"],
  ["host all all 10.9.0.0/16 scram-sha-256\nhost all all 10.0.0.0/24 scram-sha-256", {}, "fine"],
  ["host all all 10.9.0.0/16 cert clientcert=verify-full\nhost all all all cert", {}, "cert but cert"],
  ["host all all all ident", {}, "ident"],
  ["host all all 10.0.0.0 255.255.255.0 trust", {}, "no_entry"],
  ["host all all 10.9.0.0 255.255.0.0 trust", { seen: "10.9.0.1" }, "fine"],
  ["host all all 2001:db8::/32 md5", { from: "2001:db8::7", seen: "2001:db8:1::1" }, "fine"],
  ["host all all 2001:db8::/32 trust", { seen: "2001:db8:1::1" }, "no_entry"],
  // Rules that the router cannot evaluate: host names and included files.
  ["host all all .example.com md5\nhost all all all scram-sha-256", {}, "md5 but scram-sha-256"],
  ["include other.conf\nhost all all all scram-sha-256", {}, "unknown but unknown"],
  // The superuser.
  ["host all +others all md5\nhost all postgres 10.0.0.0/8 md5", { user: "postgres" }, "guarded"],
  ["host all all 0.0.0.0/0 scram-sha-256", { user: "postgres" }, "guarded"],
  ["host all postgres all scram-sha-256", { user: "postgres" }, "guarded"],
  ["host all postgres 10.9.9.9/32 scram-sha-256\nhost all all all scram-sha-256", { user: "postgres" }, "fine"],
];

/** Whether a rule for the router's address applies to a login. Rules with md5 for everybody follow it. */
const MATCHES: typeof CASES = [
  // Databases and roles.
  ["host other all 10.0.0.2/32 trust", {}, "fine"],
  ["host shop,other all 10.0.0.2/32 trust", {}, "md5 but trust"],
  ["host shop, other all 10.0.0.2/32 trust", {}, "md5 but trust"],
  ["host sameuser all 10.0.0.2/32 trust", {}, "fine"],
  ["host sameuser all 10.0.0.2/32 trust", { database: "app" }, "md5 but trust"],
  ["host samerole all 10.0.0.2/32 trust", {}, "md5 but trust"],
  ['host "sameuser" all 10.0.0.2/32 trust', { database: "app" }, "fine"],
  ['host "sameuser" all 10.0.0.2/32 trust', { database: "sameuser" }, "md5 but trust"],
  ["host all +staff 10.0.0.2/32 trust", {}, "md5 but trust"],
  ['host all "+staff" 10.0.0.2/32 trust', {}, "fine"],
  ["host all /^app 10.0.0.2/32 trust", {}, "md5 but trust"],
  ["host all @admins 10.0.0.2/32 trust", {}, "md5 but trust"],
  ['host all "a ""b"", c" 10.0.0.2/32 trust', { user: 'a "b", c' }, "md5 but trust"],
  ["host all all 10.0.0.2/32 trust # host all all all md5", {}, "md5 but trust"],
  ["# host all all 10.0.0.2/32 trust", {}, "fine"],
  // Replication.
  ["host all all 10.0.0.2/32 trust", { isPhysical: true }, "fine"],
  ["host replication all 10.0.0.2/32 trust", { isPhysical: true }, "md5 but trust"],
  ["host replication all 10.0.0.2/32 trust", { database: "replication" }, "fine"],
  // Encryption.
  ["hostssl all all 10.0.0.2/32 trust", {}, "fine"],
  ["hostssl all all 10.0.0.2/32 trust", { encryption: "tls" }, "md5 but trust"],
  ["hostnossl all all 10.0.0.2/32 trust", { encryption: "tls" }, "fine"],
  ["hostnossl all all 10.0.0.2/32 trust", { encryption: "gss" }, "md5 but trust"],
  ["hostgssenc all all 10.0.0.2/32 trust", { encryption: "gss" }, "md5 but trust"],
  ["hostnogssenc all all 10.0.0.2/32 trust", { encryption: "gss" }, "fine"],
];
const FALLBACK_RULES = "\nhost all all all md5\nhost replication all all md5";

for (
  const [text, connection, expected] of [
    ...CASES,
    ...MATCHES.map(([text, connection, expected]) => [text + FALLBACK_RULES, connection, expected] as const),
  ]
) {
  const label = JSON.stringify(connection);
  Deno.test(`findHbaBypass() checks a client against "${text}" ${label}`, () => {
    assertEquals(objectionOf(text, connection), expected);
  });
}

/** The same for a client whose login can't be read. */
const ENCRYPTED_CASES: readonly (readonly [string, string])[] = [
  ["hostssl all all all scram-sha-256", "fine"],
  ["hostssl all all all trust", "trusted"],
  ["hostssl all all 127.0.0.1/32 trust\nhostssl all all all scram-sha-256", "fine"],
  ["hostssl shop app 10.9.0.0/16 scram-sha-256\nhostssl shop app 10.0.0.0/24 scram-sha-256", "fine"],
  ["hostssl shop app 10.9.0.0/16 scram-sha-256\nhostssl shop all 10.0.0.0/24 scram-sha-256", "no_entry"],
  ["hostssl all monitor 10.0.0.0/24 trust\nhostssl all all all scram-sha-256", "scram-sha-256 but trust"],
  ["hostssl sameuser all 10.0.0.0/24 trust\nhostssl all app all scram-sha-256", "no_entry"],
  ["hostssl replication all 10.0.0.0/24 trust", "no_entry"],
  ["hostssl all all 10.7.0.1/32 md5", "no_entry"],
  ["hostssl all all 10.9.0.0/16 md5", "no_proxy_entry"],
  ["hostssl sameuser all 10.9.0.0/16 reject\nhostssl shop all all scram-sha-256", "rejected"],
];

for (const [text, expected] of ENCRYPTED_CASES) {
  Deno.test(`findEncryptedHbaBypass() checks every login against "${text}"`, () => {
    const objection = findEncryptedHbaBypass(parseHba(text), {
      client: originOf("10.9.9.9"),
      seen: originOf(NODE),
      encryption: "tls",
    });

    assertEquals(summarize(objection), expected);
  });
}

for (
  const [text, fits] of [
    ["host all all 10.9.9.9/32 trust\nhost all all 192.0.2.1/32 trust", true],
    ["host all all 10.0.0.0/8 md5\nhost all all 192.0.2.1/32 trust", false],
    ["host all +staff 10.0.0.0/8 trust\nhost all all all md5", true],
    ["host all +staff 10.0.0.0/8 trust\nhost all all 192.0.2.1/32 trust\nhost all all all md5", false],
    ["host all +staff 10.0.0.0/8 md5\nhost all all all trust", false],
  ] as const
) {
  Deno.test(`a login without authentication ${fits ? "fits" : "may not fit"} the client's rule in "${text}"`, () => {
    const login = { user: "app", database: "shop", isPhysical: false };
    const proxied = {
      client: originOf("10.9.9.9"),
      seen: originOf(NODE),
      encryption: "none",
      login,
      guarded: [],
    } as const;

    assertEquals(fitsClientRule(parseHba(text), proxied, AUTHENTICATION_OK), fits);
  });
}
