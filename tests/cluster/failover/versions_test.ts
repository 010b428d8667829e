/**
 * Tests failover and cloning on each supported major version of PostgreSQL.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { configuredLimits, readControl } from "../../../pg/instance/mod.ts";
import { speaksSql } from "../sql/majors.ts";
import { until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  CLONE_FROM_STANDBY,
  type PgTestScenario,
  runScenarios,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

const OLDEST_BIN_DIR = Deno.env.get("TEST_OLDEST_BIN_DIR");
/** How many commits the old primary makes that reach no standby. */
const UNREPLICATED_COMMITS = 3;
/** Each node fetches and copies its PostgreSQL before it is ready. */
const FETCH_TIMEOUT_MS = 240_000;

const SCENARIOS: readonly PgTestScenario[] = [
  [
    "a diverged primary is killed, and is cloned through the new primary's agent",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
      const next = await untilFailedOver(scenario);
      assert(next.primary !== primary);

      primary.restart();
      await cluster.settled();
      const log = primary.agent.process().output();
      assertMatch(log, AGENT.clonedFromNode);

      const [record] = await cluster.history();
      assert((record?.discarded_wal[0]?.commits ?? 0) >= UNREPLICATED_COMMITS);
      // Writer 0 made the unreplicated commits.
      const { rows } = await next.primary.query("select count(*) from ledger where writer = 0");
      assertEquals(rows, [["0"]]);
    },
  ],
];

/** One version also tests a clone through a standby's agent. */
const EXTRA_SCENARIOS_BY_MAJOR: ReadonlyMap<number, readonly PgTestScenario[]> = new Map([[17, [CLONE_FROM_STANDBY]]]);

/** The first version whose ALTER SYSTEM accepts unknown parameters, and the newest. */
const MAJORS_WITH_SQL_TESTS = [17, 19];

/** Compares what pgraft parses from pg_control, and its built-in default, with what each server reports. */
async function assertControlFileMatchesServer(cluster: PgCluster, major: number): Promise<void> {
  await until(async () => {
    for (const node of cluster.nodes) {
      const control = await readControl(node.dataDir);
      assert(control.ok, JSON.stringify(control));
      const { rows } = await node.query(
        `select min_recovery_end_lsn - '0/0', min_recovery_end_timeline, bytes_per_wal_segment,
           (data_page_checksum_version = 1)::text, current_setting('wal_log_hints')::bool::text, setting, boot_val
         from pg_control_recovery(), pg_control_init(), pg_settings where name = 'max_locks_per_transaction'`,
      );
      const parsed = [
        control.value.minRecoveryLsn,
        control.value.minRecoveryTimeline,
        control.value.segmentBytes,
        control.value.hasChecksums,
        control.value.walLogHints,
        control.value.standbyLimits.get("max_locks_per_transaction"),
        configuredLimits(new Map(), major).get("max_locks_per_transaction"),
      ];
      assertEquals([parsed.map(String)], rows);
    }
    return true;
  }, { what: "the parsed pg_control matches the server" });
}

// All other tests run on the distribution's version.
for (const major of [16, 17, 18, 19]) {
  Deno.test(`no acknowledged row is lost on npm's PostgreSQL ${major} while`, (t) =>
    withPgCluster({
      flags: { "postgresql-version": String(major), "postgresql-from-npm": "true", "bridge-create-extension": "true" },
      readyTimeoutMs: FETCH_TIMEOUT_MS,
    }, async (cluster) => {
      const { primary } = await cluster.settled();
      const { rows } = await primary.query("show server_version");
      assertMatch(rows[0]?.[0] ?? "", new RegExp(`^${major}\\.`));
      for (const standby of await cluster.standbys()) {
        const log = standby.agent.process().output();
        assertEquals([...log.matchAll(/code=clone_started/g)].length, 1);
      }

      const extraScenarios = EXTRA_SCENARIOS_BY_MAJOR.get(major) ?? [];
      await runScenarios(t, cluster, [...SCENARIOS, ...extraScenarios]);
      await t.step(
        "the parsed pg_control and the default limits match the server",
        () => assertControlFileMatchesServer(cluster, major),
      );
      if (MAJORS_WITH_SQL_TESTS.includes(major)) await speaksSql(t, cluster);
    }));
}

Deno.test({
  name: "the oldest supported version switches over and passes the health checks",
  ignore: OLDEST_BIN_DIR === undefined,
}, () =>
  withPgCluster({ flags: { "postgresql-bin-dir": OLDEST_BIN_DIR ?? "" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    assertMatch((await primary.query("show server_version")).rows[0]?.[0] ?? "", /^14\./);

    await runCtl(cluster, "switchover --yes");
    await cluster.settled();

    const { out } = await tryCtl(cluster, "health doctor");
    assert(!/does not exist|Health data is unavailable/.test(out), out);
    await until(async () => assertEquals((await tryCtl(cluster, "health")).code, 0), { what: "health passes" });
  }));

Deno.test("health reports a node whose collation version differs from the database's", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();

    await primary.query(
      "create database old template template0 locale_provider icu icu_locale 'en' collation_version '1'",
    );

    await until(
      async () =>
        assertMatch((await tryCtl(cluster, "health")).out, /collation of old has version 1, but node\d provides \d/),
      { what: "health reports the mismatch" },
    );
  }));
