import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { type InstanceKit, PROGRAMS, STANDALONE, withInstances } from "../kits/pg/instance/instance_kit.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import { checkPostgresConfig } from "../../pg/instance/config/node_config_check.ts";
import { rulesToOpen, type UserRules } from "../../pg/instance/config/user_rules.ts";
import { withoutPasswords } from "../../pg/instance/config/hba.ts";
import { SETTINGS } from "../wording/patterns/settings.ts";

const GOOD: NamedHbaRule = { name: "all", rule: "host all all 127.0.0.1/32 trust" };
const TLS: NamedHbaRule = { name: "tls", rule: "hostssl all all all reject" };
const BAD: NamedHbaRule = { name: "office", rule: "host shop app 10.0.0.0/33 scram-sha-256" };

/** Simulates a node's start with these rules. Returns those that reach pg_hba.conf, and the validation's error. */
async function restartWith(
  kit: InstanceKit,
  hbaRules: NamedHbaRule[],
): Promise<{ readonly rules: string[]; readonly fault: RulesFault | null }> {
  const server = await kit.make("a", { hbaRules });
  const fault = await server.instance.files.validateWantedRules();
  await server.instance.files.render({ ...STANDALONE, hba: "open" });
  const text = await Deno.readTextFile(`${server.dataDir}/pgraft_hba.conf`);
  const rules = [GOOD, TLS, BAD].map(({ rule }) => rule);
  return { rules: rules.filter((rule) => text.includes(rule)), fault };
}

interface RulesFault {
  readonly why: string;
  readonly blocksAllClients: boolean;
}

Deno.test("an invalid rule set is not applied, and the last valid one stays in effect across restarts", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");

    // With no earlier valid set, no client can log in.
    const withoutValidRules = await restartWith(kit, [BAD]);
    assertEquals([withoutValidRules.rules, withoutValidRules.fault?.blocksAllClients], [[], true]);

    const withValidRules = await restartWith(kit, [TLS, GOOD]);
    assertEquals(withValidRules, { rules: [GOOD.rule, TLS.rule], fault: null });

    // No part of an invalid set is applied, even at the second start.
    for (let start = 0; start < 2; start++) {
      const { rules, fault } = await restartWith(kit, [GOOD, BAD]);
      assertEquals([rules, fault?.blocksAllClients], [[GOOD.rule, TLS.rule], false]);
      assertMatch(fault?.why ?? "", SETTINGS.officeRuleInvalid);
    }

    assertEquals((await restartWith(kit, [GOOD])).rules, [GOOD.rule]);
  }));

Deno.test("rulesToOpen() lets a new primary accept clients without waiting for PostgreSQL to validate the rules", () => {
  const fault = { why: "", blocksAllClients: true };
  const rulesFor = (rules: Partial<UserRules>): readonly NamedHbaRule[] =>
    rulesToOpen({ wanted: { version: 2, rules: [GOOD] }, accepted: null, fault: null, ...rules });

  assertEquals(rulesFor({}), [GOOD]);
  assertEquals(rulesFor({ accepted: { version: 1, rules: [TLS] } }), [TLS]);
  assertEquals(rulesFor({ fault }), []);
  assertEquals(rulesFor({ wanted: { version: 2, rules: [{ name: "two", rule: "local\nlocal" }] } }), []);
});

Deno.test("withoutPasswords() redacts the parts of a pg_hba.conf error that may be secret", () => {
  const list = "could not parse RADIUS secrets list";
  assertEquals(withoutPasswords(`${list} "a"b`), `${list} …b`);

  const option = "authentication option not in name=value format";
  assertEquals(withoutPasswords(`${option}: a`), `${option}: …`);

  const mask = `invalid CIDR mask in address "10.0.0.0/33"`;
  assertEquals(withoutPasswords(mask), mask);
});

Deno.test("initialize() creates no database if its rules would lock out every client", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.make("a", { hbaRules: [GOOD, BAD] });
    await assertRejects(
      () => instance.bootstrap.initialize(),
      Error,
      "not created because no client could log in. Correct the rule",
    );
    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("checkPostgresConfig() names each invalid parameter and rule, without needing a data directory", () =>
  withInstances(async ({ root }) => {
    const malformed = ["host all all", "host all all all scram"];
    const faults = await checkPostgresConfig(PROGRAMS, {
      dataDir: `${root}/none`,
      parameters: new Map([["port", "5433"], ["max_conections", "5"]]),
      hbaRules: [GOOD, BAD, ...malformed.map((rule) => ({ name: rule, rule }))],
    });

    assertEquals(faults.map((fault) => `${fault.of} ${fault.name}`), [
      "parameters port",
      "parameters max_conections",
      "hba office",
      "hba host all all",
      "hba host all all all scram",
    ]);

    const [multilineFault] = await checkPostgresConfig(PROGRAMS, {
      dataDir: `${root}/none`,
      parameters: new Map(),
      hbaRules: [{ name: "two", rule: "local all all a\nb" }],
    });
    assertMatch(multilineFault?.why ?? "", /more than one line/);
  }));

Deno.test("a user name map is written to pg_ident.conf, unless PostgreSQL would reject it", () =>
  withInstances(async (kit) => {
    const { dataDir } = await kit.initialized("a");
    /** Returns the validation's error, or else the text of the ident file. */
    const applyMap = async (rule: string): Promise<string> => {
      const { fault } = await restartWith(kit, [GOOD, { name: "staff", rule }]);
      return fault?.why ?? await Deno.readTextFile(`${dataDir}/pgraft_ident.conf`);
    };

    assertMatch(await applyMap("map staff /^(.*)@shop$ \\1"), /^staff \/\^\(\.\*\)@shop\$ \\1$/m);
    assertMatch(await applyMap("map staff alice"), /"staff" is invalid: expected map NAME/);
    assertMatch(await applyMap("map staff /( app"), /invalid regular expression/);
    assertEquals((await Deno.readTextFile(`${dataDir}/pgraft_hba.conf`)).includes("staff"), false);
  }));
