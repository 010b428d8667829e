/**
 * Tests how the user's pg_hba rules are validated. The configured ("wanted") rules replace the last valid ("accepted")
 * set only as a whole, because skipping one invalid rule could grant access by accident. A "fault" says why they are
 * invalid.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch, assertRejects, assertStringIncludes } from "@std/assert";
import { type InstanceKit, PROGRAMS, STANDALONE, withInstances } from "../kits/pg/instance/instance_kit.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import { checkPostgresConfig } from "../../pg/instance/config/node_config_check.ts";
import { type RulesFault, rulesToOpen } from "../../pg/instance/config/user_rules.ts";
import { withoutPasswords } from "../../pg/instance/config/hba.ts";
import { SETTINGS } from "../wording/patterns/settings.ts";

const LOCAL: NamedHbaRule = { name: "all", rule: "host all all 127.0.0.1/32 trust" };
const TLS: NamedHbaRule = { name: "tls", rule: "hostssl all all all reject" };
/** An IPv4 mask has at most 32 bits. */
const INVALID: NamedHbaRule = { name: "office", rule: "host shop app 10.0.0.0/33 scram-sha-256" };

interface Start {
  /** Which of the three rules above are in the server's file, in the order above. */
  readonly applied: NamedHbaRule[];
  readonly fault: RulesFault | null;
}

/** Simulates a start of the node "a" with these rules. All starts in a test share one data directory. */
async function startWith(kit: InstanceKit, hbaRules: NamedHbaRule[]): Promise<Start> {
  const { instance, dataDir } = await kit.make("a", { hbaRules });
  const fault = await instance.files.validateWantedRules();
  await instance.files.render({ ...STANDALONE, hba: "open" });
  const text = await Deno.readTextFile(`${dataDir}/pgraft_hba.conf`);
  return { applied: [LOCAL, TLS, INVALID].filter(({ rule }) => text.includes(rule)), fault };
}

Deno.test("invalid rules block all clients if there is no earlier valid set", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");

    const { applied, fault } = await startWith(kit, [INVALID]);

    assertEquals(applied, []);
    assertEquals(fault?.blocksAllClients, true);
  }));

Deno.test("valid rules are applied after invalid ones", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");
    await startWith(kit, [INVALID]);

    const { applied, fault } = await startWith(kit, [TLS, LOCAL]);

    // `applied` has the order of the constants, not that of the file.
    assertEquals(applied, [LOCAL, TLS]);
    assertEquals(fault, null);
  }));

Deno.test("the last valid set stays in effect at every start with an invalid one", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");
    await startWith(kit, [TLS, LOCAL]);

    const first = await startWith(kit, [LOCAL, INVALID]);
    const second = await startWith(kit, [LOCAL, INVALID]);

    for (const { applied, fault } of [first, second]) {
      assertEquals(applied, [LOCAL, TLS]);
      assertEquals(fault?.blocksAllClients, false);
      // The pattern is: "office" is invalid: invalid CIDR mask.
      assertMatch(fault?.why ?? "", SETTINGS.officeRuleInvalid);
    }
  }));

Deno.test("a corrected set replaces the last valid one", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");
    await startWith(kit, [TLS, LOCAL]);
    await startWith(kit, [LOCAL, INVALID]);

    const { applied } = await startWith(kit, [LOCAL]);

    assertEquals(applied, [LOCAL]);
  }));

// rulesToOpen() chooses the rules with which a server opens to clients. In these tests, wanted rules without a fault
// have not been validated yet. The versions are arbitrary.
const WANTED = { version: 2, rules: [LOCAL] };

Deno.test("rulesToOpen() uses unvalidated rules if there are no others, so that a new primary need not wait", () => {
  assertEquals(rulesToOpen({ wanted: WANTED, accepted: null, fault: null }), [LOCAL]);
});

Deno.test("rulesToOpen() prefers accepted rules to unvalidated ones", () => {
  const accepted = { version: 1, rules: [TLS] };

  assertEquals(rulesToOpen({ wanted: WANTED, accepted, fault: null }), [TLS]);
});

Deno.test("rulesToOpen() uses no rules that PostgreSQL has rejected", () => {
  const fault = { why: "", blocksAllClients: true };

  assertEquals(rulesToOpen({ wanted: WANTED, accepted: null, fault }), []);
});

Deno.test("rulesToOpen() uses no unvalidated rule with a line break", () => {
  const wanted = { version: 2, rules: [{ name: "two", rule: "local\nlocal" }] };

  assertEquals(rulesToOpen({ wanted, accepted: null, fault: null }), []);
});

// Only "a" is between quotes, so the b remains.
Deno.test("withoutPasswords() redacts the quoted text in an error about secrets", () => {
  assertEquals(
    withoutPasswords('could not parse RADIUS secrets list "a"b'),
    "could not parse RADIUS secrets list …b",
  );
});

Deno.test("withoutPasswords() redacts a malformed option, which may be part of a password", () => {
  assertEquals(
    withoutPasswords("authentication option not in name=value format: a"),
    "authentication option not in name=value format: …",
  );
});

Deno.test("withoutPasswords() keeps an error that cannot contain a secret", () => {
  const error = 'invalid CIDR mask in address "10.0.0.0/33"';

  assertEquals(withoutPasswords(error), error);
});

Deno.test("initialize() creates no database if its rules would lock out every client", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.make("a", { hbaRules: [LOCAL, INVALID] });

    await assertRejects(
      () => instance.bootstrap.initialize(),
      Error,
      "not created because no client could log in. Correct the rule",
    );

    assertEquals(await instance.data.inspect(), { kind: "empty" });
  }));

Deno.test("checkPostgresConfig() names everything that is invalid, without needing a data directory", () =>
  withInstances(async ({ root }) => {
    const faults = await checkPostgresConfig(PROGRAMS, {
      dataDir: `${root}/none`,
      // The first belongs to pgraft, and the second is misspelled.
      parameters: new Map([["port", "5433"], ["max_conections", "5"]]),
      hbaRules: [
        LOCAL,
        INVALID,
        { name: "too_short", rule: "host all all" },
        { name: "unknown_method", rule: "host all all all scram" },
      ],
    });

    assertEquals(faults.map((fault) => `${fault.of} ${fault.name}`), [
      "parameters port",
      "parameters max_conections",
      "hba office",
      "hba too_short",
      "hba unknown_method",
    ]);
  }));

Deno.test("checkPostgresConfig() rejects a rule with a line break", () =>
  withInstances(async ({ root }) => {
    const hbaRules = [{ name: "two", rule: "local all all a\nb" }];

    const [fault] = await checkPostgresConfig(PROGRAMS, { dataDir: `${root}/none`, parameters: new Map(), hbaRules });

    assertMatch(fault?.why ?? "", /more than one line/);
  }));

// A rule that begins with "map" is a user name map.
Deno.test("a user name map is written to the ident file, and not among the pg_hba rules", () =>
  withInstances(async (kit) => {
    const { dataDir } = await kit.initialized("a");

    await startWith(kit, [LOCAL, { name: "staff", rule: "map staff /^(.*)@shop$ \\1" }]);

    assertStringIncludes(await Deno.readTextFile(`${dataDir}/pgraft_ident.conf`), "\nstaff /^(.*)@shop$ \\1\n");
    assertNotMatch(await Deno.readTextFile(`${dataDir}/pgraft_hba.conf`), /staff/);
  }));

Deno.test("a user name map without a database user is rejected", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");

    const { fault } = await startWith(kit, [LOCAL, { name: "staff", rule: "map staff alice" }]);

    assertMatch(fault?.why ?? "", /"staff" is invalid: expected map NAME/);
  }));

Deno.test("a user name map with an invalid regular expression is rejected", () =>
  withInstances(async (kit) => {
    await kit.initialized("a");

    const { fault } = await startWith(kit, [LOCAL, { name: "staff", rule: "map staff /( app" }]);

    assertMatch(fault?.why ?? "", /invalid regular expression/);
  }));
