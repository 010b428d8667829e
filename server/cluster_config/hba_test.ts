import { assertEquals, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { changeHbaRules, findUnroutableRules, type UnroutableRule } from "./hba.ts";

const assertWording = wordingOf(import.meta.url);

/** Two rules: "a" is `host a`, and "b" is `host b`. */
const CURRENT = ["a", "b"].map((name) => ({ name, rule: `host ${name}` }));

/** Applies an edit to `CURRENT`, where null removes a rule. Returns the result as "name=rule,…". */
function edit(rules: Record<string, string | null>, order: string[] = []): string {
  return changeHbaRules(CURRENT, { kind: "edit", rules, order }).map(({ name, rule }) => `${name}=${rule}`).join();
}

Deno.test("changeHbaRules() keeps the position of a changed rule", () => {
  assertEquals(edit({ a: "host x" }), "a=host x,b=host b");
});

Deno.test("changeHbaRules() appends a new rule, unless an order is given", () => {
  assertEquals(edit({ a: null, c: "host c" }), "b=host b,c=host c");
  assertEquals(edit({ c: "host c" }, ["c"]), "c=host c,a=host a,b=host b");
});

Deno.test("changeHbaRules() rejects unknown names, and any text that is not exactly one rule", async (t) => {
  const refusalOf = (...change: Parameters<typeof edit>): string =>
    assertThrows(() => edit(...change), Problem).message;
  await assertWording(t, {
    "removing an unknown rule": refusalOf({ c: null }),
    "ordering an unknown rule": refusalOf({}, ["c"]),
    "a backslash in the name": refusalOf({ "c\\": "host c" }),
    "an include": refusalOf({ c: "include other.conf" }),
    "two lines": refusalOf({ c: "host c\nhost d" }),
    "a continuation": refusalOf({ c: "host c \\" }),
    "a null byte": refusalOf({ c: "host c\0" }),
  });
});

const APPLICATION = "host shop app 10.1.0.5/32 md5";
const LOCALHOST = "host all all 127.0.0.1/32 md5";

/** Names the rules r0, r1 and so on, and checks them for routers at the given addresses. */
function findUnroutable(
  lines: readonly string[],
  routers: readonly string[],
  passthroughName: string | null = null,
): UnroutableRule[] {
  const rules = lines.map((rule, index) => ({ name: `r${index}`, rule }));
  return findUnroutableRules(rules, routers, { tls: "terminate", passthroughName });
}

Deno.test("findUnroutableRules() reports a rule whose clients would be rejected through a router", () => {
  // "r1:2" means that the second rule is reported, with two commands that add a rule for a router.
  const cases: [rules: string[], reported: string][] = [
    [["hostssl all all all scram-sha-256"], ""],
    [["host all all samenet md5"], ""],
    [["host all all 0.0.0.0/0 md5", "host all all ::/0 md5"], ""],
    [[LOCALHOST, APPLICATION], "r1:2"],
    [[LOCALHOST, APPLICATION, "hostssl shop app 10.0.0.0/24 md5"], ""],
    [[APPLICATION, "host shop app 10.0.0.1/32 md5"], "r0:1,r1:1"],
    [["host shop,crm app 10.1.0.5/32 md5", "host shop app 10.0.0.0/24 md5"], "r0:2"],
    [[APPLICATION, "host all all all reject"], "r0:2"],
    [["host all all all reject", APPLICATION], ""],
    [[APPLICATION, "host all all 10.0.0.0/24 trust"], "r0:0"],
    [[LOCALHOST, "host replication all 10.2.0.0/16 md5"], "r0:2"],
    [["host all all app.example.com md5"], "r0:0"],
    [["host all all 10.1.0.5/32 ident"], "r0:0"],
    [["hostssl all all all cert"], "r0:0"],
    [["host all all 10.1.0.5/32 trust"], "r0:0"],
    [["host sameuser all 10.1.0.5/32 md5"], "r0:2"],
  ];
  for (const [lines, expected] of cases) {
    const found = findUnroutable(lines, ["10.0.0.1", "10.0.0.2"]);
    assertEquals(found.map(({ name, commands }) => `${name}:${commands.length}`).join(), expected, lines.join("; "));
  }
});

Deno.test("findUnroutableRules() accepts certificate authentication if TLS is passed through", () => {
  assertEquals(findUnroutable(["hostssl all all all cert"], ["10.0.0.1"], "passthrough"), []);
});

Deno.test("findUnroutableRules() reports nothing if the routers are on loopback, or if there are none", () => {
  assertEquals(findUnroutable([LOCALHOST], ["127.0.0.2", "127.0.0.3"]), []);
  assertEquals(findUnroutable([APPLICATION], []), []);
});

Deno.test("the suggested rule for a router admits the same logins, and hides passwords", () => {
  assertEquals(
    findUnroutable(['host shop,"all" app 10.1.0.5 255.255.255.255 ldap ldapbindpasswd=s3cret'], ["fd00::1"])[0]
      ?.commands,
    [
      `pgraft ctl config hba add r0_fd00..1 'host shop,"all" app fd00::1/128 ldap OPTIONS' --before r0`,
    ],
  );
});
