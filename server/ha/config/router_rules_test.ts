import { assertEquals } from "@std/assert";
import { findUnroutableRules, type UnroutableRule } from "./router_rules.ts";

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
