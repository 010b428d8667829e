// pgraft keeps the rules of pg_hba.conf as a list with a name for each.

import { assertEquals, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { changeHbaRules, findUnroutableRules } from "./hba.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const RULE_A = { name: "a", rule: "host a" };
const RULE_B = { name: "b", rule: "host b" };
const RULE_C = { name: "c", rule: "host c" };
const RULES = [RULE_A, RULE_B];

// In an edit, `rules` has the new text for each name, or null to remove it. `order` names the rules that go first.

Deno.test("changeHbaRules() keeps the position of a changed rule", () => {
  const changed = changeHbaRules(RULES, { kind: "edit", rules: { a: "host x" }, order: [] });

  assertEquals(changed, [{ name: "a", rule: "host x" }, RULE_B]);
});

Deno.test("changeHbaRules() appends a new rule, even if another is removed", () => {
  const changed = changeHbaRules(RULES, { kind: "edit", rules: { a: null, c: "host c" }, order: [] });

  assertEquals(changed, [RULE_B, RULE_C]);
});

Deno.test("changeHbaRules() puts the rules of a given order first", () => {
  const changed = changeHbaRules(RULES, { kind: "edit", rules: { c: "host c" }, order: ["c"] });

  assertEquals(changed, [RULE_C, RULE_A, RULE_B]);
});

/** Asserts that an edit of `RULES` fails with a message that includes `reason`, and returns that message. */
function assertRefused(edit: { rules?: Record<string, string | null>; order?: string[] }, reason: string): string {
  return assertThrows(() => changeHbaRules(RULES, { kind: "edit", rules: {}, order: [], ...edit }), Problem, reason)
    .message;
}

Deno.test("changeHbaRules() rejects an unknown or invalid name", async (t) => {
  const messages = {
    "removing an unknown rule": assertRefused({ rules: { c: null } }, '"c" does not exist'),
    "ordering an unknown rule": assertRefused({ order: ["c"] }, '"c" does not exist'),
    "a backslash in the name": assertRefused({ rules: { "c\\": "host c" } }, "has an invalid name"),
  };

  await assertWording(t, messages);
});

Deno.test("changeHbaRules() rejects any text that is not exactly one rule", async (t) => {
  const messages = {
    "an include": assertRefused({ rules: { c: "include other.conf" } }, 'begins with "include"'),
    "two lines": assertRefused({ rules: { c: "host c\nhost d" } }, "must be one line"),
    "a continuation": assertRefused({ rules: { c: "host c \\" } }, "without a trailing backslash"),
    "a null byte": assertRefused({ rules: { c: "host c\0" } }, "must be one line"),
  };

  await assertWording(t, messages);
});

// A router forwards clients to PostgreSQL, which then sees the router's address instead of the client's. A rule is
// unroutable if its clients would be rejected that way.

const ROUTERS = ["10.0.0.1", "10.0.0.2"];
/** Admits an application that is not in the routers' network. */
const APPLICATION = "host shop app 10.1.0.5/32 md5";
const LOCALHOST = "host all all 127.0.0.1/32 md5";

/** The routers decrypt all TLS connections themselves. */
const TERMINATING = { tls: "terminate", passthroughName: null } as const;

/** Names the rules r0, r1 and so on. */
function named(rules: readonly string[]): { name: string; rule: string }[] {
  return rules.map((rule, index) => ({ name: `r${index}`, rule }));
}

interface Case {
  readonly name: string;
  readonly rules: string[];
  /** The unroutable rules, each with the number of suggested commands. A command admits one of `ROUTERS`. */
  readonly expected: Record<string, number>;
}

const CASES: readonly Case[] = [
  { name: "accepts a rule for all addresses", rules: ["hostssl all all all scram-sha-256"], expected: {} },
  { name: "accepts a rule for the server's own network", rules: ["host all all samenet md5"], expected: {} },
  {
    name: "accepts rules for all of IPv4 and IPv6",
    rules: ["host all all 0.0.0.0/0 md5", "host all all ::/0 md5"],
    expected: {},
  },
  {
    name: "accepts a rule if another admits the routers",
    rules: [LOCALHOST, APPLICATION, "hostssl shop app 10.0.0.0/24 md5"],
    expected: {},
  },
  {
    name: "ignores a rule that an earlier reject hides",
    rules: ["host all all all reject", APPLICATION],
    expected: {},
  },
  {
    name: "reports an application's rule, but not that for localhost",
    rules: [LOCALHOST, APPLICATION],
    expected: { r1: 2 },
  },
  {
    name: "reports a rule before a final reject",
    rules: [APPLICATION, "host all all all reject"],
    expected: { r0: 2 },
  },
  { name: "reports a rule for sameuser", rules: ["host sameuser all 10.1.0.5/32 md5"], expected: { r0: 2 } },
  {
    name: "reports a rule if the routers are admitted to only one of its databases",
    rules: ["host shop,crm app 10.1.0.5/32 md5", "host shop app 10.0.0.0/24 md5"],
    expected: { r0: 2 },
  },
  {
    name: "reports the rule for localhost if the only other is for replication",
    // Without a rule for remote clients, that for localhost must be the one for applications.
    rules: [LOCALHOST, "host replication all 10.2.0.0/16 md5"],
    expected: { r0: 2 },
  },
  {
    name: "suggests a command only for the router that is not admitted",
    // Neither rule admits the router at 10.0.0.2.
    rules: [APPLICATION, "host shop app 10.0.0.1/32 md5"],
    expected: { r0: 1, r1: 1 },
  },
  {
    name: "suggests nothing if the routers already match a trust rule",
    rules: [APPLICATION, "host all all 10.0.0.0/24 trust"],
    expected: { r0: 0 },
  },
  { name: "suggests nothing for a host name", rules: ["host all all app.example.com md5"], expected: { r0: 0 } },
  {
    name: "suggests nothing for ident, which would see the router's OS user",
    rules: ["host all all 10.1.0.5/32 ident"],
    expected: { r0: 0 },
  },
  {
    name: "suggests nothing for a client certificate, which ends at the router",
    rules: ["hostssl all all all cert"],
    expected: { r0: 0 },
  },
  {
    name: "suggests nothing for trust, which would admit all users of a router's host",
    rules: ["host all all 10.1.0.5/32 trust"],
    expected: { r0: 0 },
  },
];

for (const { name, rules, expected } of CASES) {
  Deno.test(`findUnroutableRules() ${name}`, () => {
    const unroutable = findUnroutableRules(named(rules), ROUTERS, TERMINATING);

    assertEquals(unroutable.map(({ name, commands }) => [name, commands.length]), Object.entries(expected));
  });
}

Deno.test("findUnroutableRules() accepts a client certificate if TLS is passed through", () => {
  // A router does not decrypt the connections of clients whose server name (SNI) begins with this label.
  const router = { ...TERMINATING, passthroughName: "passthrough" };

  const unroutable = findUnroutableRules(named(["hostssl all all all cert"]), ["10.0.0.1"], router);

  assertEquals(unroutable, []);
});

Deno.test("findUnroutableRules() treats routers on any loopback address as localhost", () => {
  assertEquals(findUnroutableRules(named([LOCALHOST]), ["127.0.0.2", "127.0.0.3"], TERMINATING), []);
});

Deno.test("findUnroutableRules() reports nothing without routers", () => {
  assertEquals(findUnroutableRules(named([APPLICATION]), [], TERMINATING), []);
});

Deno.test("findUnroutableRules() suggests the same rule for the router's address, without its secret options", () => {
  const rule = 'host shop,"all" app 10.1.0.5 255.255.255.255 ldap ldapbindpasswd=s3cret';

  const [unroutable] = findUnroutableRules(named([rule]), ["fd00::1"], TERMINATING);

  assertEquals(unroutable?.commands, [
    `pgraft ctl config hba add r0_fd00..1 'host shop,"all" app fd00::1/128 ldap OPTIONS' --before r0`,
  ]);
});
