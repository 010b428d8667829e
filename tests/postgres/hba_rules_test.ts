import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { type InstanceKit, PROGRAMS, STANDALONE, withKit } from "../kits/pg/instance/instance_kit.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import { checkPostgresConfig } from "../../pg/instance/config/node_config_check.ts";
import { rulesToOpen, type UserRules } from "../../pg/instance/config/user_rules.ts";
import { withoutPasswords } from "../../pg/instance/config/hba.ts";
import { SETTINGS } from "../wording/patterns/settings.ts";

const GOOD: NamedHbaRule = { name: "all", rule: "host all all 127.0.0.1/32 trust" };
const TLS: NamedHbaRule = { name: "tls", rule: "hostssl all all all reject" };
const BAD: NamedHbaRule = { name: "office", rule: "host shop app 10.0.0.0/33 scram-sha-256" };

/** The users' rules in the file of a server that clients may use. */
async function rendered(
  kit: InstanceKit,
  hbaRules: NamedHbaRule[],
): Promise<{ readonly rules: string[]; readonly fault: Awaited<ReturnType<typeof settled>> }> {
  const made = await kit.make("a", { hbaRules });
  const fault = await settled(made);
  await made.instance.files.render({ ...STANDALONE, hba: "open" });
  const text = await Deno.readTextFile(`${made.dataDir}/pgraft_hba.conf`);
  const rules = [GOOD, TLS, BAD].map(({ rule }) => rule);
  return { rules: rules.filter((rule) => text.includes(rule)), fault };
}

async function settled(
  { instance }: Awaited<ReturnType<InstanceKit["make"]>>,
): Promise<{ readonly why: string; readonly blocksAllClients: boolean } | null> {
  return await instance.files.validateWantedRules();
}

Deno.test("the last complete rule set that PostgreSQL accepted applies, across restarts, and no part of another", () =>
  withKit(async (kit) => {
    await kit.initialized("a");
    const shut = await rendered(kit, [BAD]);
    assertEquals([shut.rules, shut.fault?.blocksAllClients], [[], true]);
    const good = await rendered(kit, [TLS, GOOD]);
    assertEquals(good, { rules: [GOOD.rule, TLS.rule], fault: null });
    for (let start = 0; start < 2; start++) {
      const { rules, fault } = await rendered(kit, [GOOD, BAD]);
      assertEquals([rules, fault?.blocksAllClients], [[GOOD.rule, TLS.rule], false]);
      assertMatch(fault?.why ?? "", SETTINGS.officeRuleInvalid);
    }
    assertEquals((await rendered(kit, [GOOD])).rules, [GOOD.rule]);
  }));

Deno.test("a new primary opens without waiting for PostgreSQL to validate the rules", () => {
  const fault = { why: "", blocksAllClients: true };
  const of = (rules: Partial<UserRules>): readonly NamedHbaRule[] =>
    rulesToOpen({ wanted: { version: 2, rules: [GOOD] }, accepted: null, fault: null, ...rules });
  assertEquals(of({}), [GOOD]);
  assertEquals(of({ accepted: { version: 1, rules: [TLS] } }), [TLS]);
  assertEquals(of({ fault }), []);
  assertEquals(of({ wanted: { version: 2, rules: [{ name: "two", rule: "local\nlocal" }] } }), []);
});

Deno.test("an error about a rule shows no password that it contains", () => {
  const list = "could not parse RADIUS secrets list";
  assertEquals(withoutPasswords(`${list} "a"b`), `${list} …b`);
  const option = "authentication option not in name=value format";
  assertEquals(withoutPasswords(`${option}: a`), `${option}: …`);
  const mask = `invalid CIDR mask in address "10.0.0.0/33"`;
  assertEquals(withoutPasswords(mask), mask);
});

Deno.test("no database is made to which nobody could log in", () =>
  withKit(async (kit) => {
    const { instance } = await kit.make("a", { hbaRules: [GOOD, BAD] });
    await assertRejects(
      () => instance.bootstrap.initialize(),
      Error,
      "not created because no client could log in. Correct the rule",
    );
    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("checkPostgresConfig() names each parameter and rule that PostgreSQL refuses, without data", () =>
  withKit(async ({ root }) => {
    const lines = ["host all all", "host all all all scram", "local all all a\nb"];
    const faults = await checkPostgresConfig(PROGRAMS, {
      dataDir: `${root}/none`,
      parameters: new Map([["port", "5433"], ["max_conections", "5"]]),
      hbaRules: [GOOD, BAD, ...lines.slice(0, 2).map((rule) => ({ name: rule, rule }))],
    });
    assertEquals(faults.map(({ of, name }) => `${of} ${name}`), [
      "parameters port",
      "parameters max_conections",
      "hba office",
      "hba host all all",
      "hba host all all all scram",
    ]);
    const [two] = await checkPostgresConfig(PROGRAMS, {
      dataDir: `${root}/none`,
      parameters: new Map(),
      hbaRules: [{ name: "two", rule: lines[2] ?? "" }],
    });
    assertMatch(two?.why ?? "", /more than one line/);
  }));

Deno.test("a map goes into pg_ident.conf of an open server, unless PostgreSQL would refuse that file", () =>
  withKit(async (kit) => {
    const { dataDir } = await kit.initialized("a");
    const mapped = async (rule: string): Promise<string> => {
      const { fault } = await rendered(kit, [GOOD, { name: "staff", rule }]);
      return fault?.why ?? await Deno.readTextFile(`${dataDir}/pgraft_ident.conf`);
    };
    assertMatch(await mapped("map staff /^(.*)@shop$ \\1"), /^staff \/\^\(\.\*\)@shop\$ \\1$/m);
    assertMatch(await mapped("map staff alice"), /"staff" is invalid: expected map NAME/);
    assertMatch(await mapped("map staff /( app"), /invalid regular expression/);
    assertEquals((await Deno.readTextFile(`${dataDir}/pgraft_hba.conf`)).includes("staff"), false);
  }));
