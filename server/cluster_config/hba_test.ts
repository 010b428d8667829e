import { assertEquals, assertThrows } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { changeHbaRules, findUnroutableRules, type UnroutableRule } from "./hba.ts";

const assertWording = wordingOf(import.meta.url);

const CURRENT = ["a", "b"].map((name) => ({ name, rule: `host ${name}` }));

function edit(rules: Record<string, string | null>, order: string[] = []): string {
  return changeHbaRules(CURRENT, { kind: "edit", rules, order }).map(({ name, rule }) => `${name}=${rule}`).join();
}

Deno.test("changeHbaRules() keeps a changed rule in its place, and puts a new one last unless told otherwise", () => {
  assertEquals(edit({ a: "host x" }), "a=host x,b=host b");
  assertEquals(edit({ a: null, c: "host c" }), "b=host b,c=host c");
  assertEquals(edit({ c: "host c" }, ["c"]), "c=host c,a=host a,b=host b");
});

Deno.test("changeHbaRules() refuses unknown names and all that is not exactly one rule", async (t) => {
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

function find(
  lines: readonly string[],
  routers: readonly string[],
  passthroughName: string | null = null,
): UnroutableRule[] {
  const rules = lines.map((rule, at) => ({ name: `r${at}`, rule }));
  return findUnroutableRules(rules, routers, { tls: "terminate", passthroughName });
}

Deno.test("a rule is reported if a router rejects its clients", () => {
  // The rules, and each reported one with the number of rules to add.
  const cases: [string[], string][] = [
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
    const found = find(lines, ["10.0.0.1", "10.0.0.2"]);
    assertEquals(found.map(({ name, commands }) => `${name}:${commands.length}`).join(), expected, lines.join("; "));
  }
  assertEquals(find(["hostssl all all all cert"], ["10.0.0.1"], "passthrough"), []);
  assertEquals(find([LOCALHOST], ["127.0.0.2", "127.0.0.3"]), []);
  assertEquals(find([APPLICATION], []), []);
});

Deno.test("the rule for a router admits the same logins, and shows no password", () => {
  assertEquals(
    find(['host shop,"all" app 10.1.0.5 255.255.255.255 ldap ldapbindpasswd=s3cret'], ["fd00::1"])[0]?.commands,
    [
      `pgraft ctl config hba add r0_fd00..1 'host shop,"all" app fd00::1/128 ldap OPTIONS' --before r0`,
    ],
  );
});
