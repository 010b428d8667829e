/**
 * Tests failover and cloning (copying a data directory from another node) on each supported major version of
 * PostgreSQL. Versions 16 to 19 come from npm, whose builds have no pg_rewind.
 *
 * Each cluster has three nodes, and `settled()` waits until all standbys stream. The steps of a test share its cluster,
 * and run in order until one fails. A scenario is a step during which clients insert rows, and which fails if an
 * acknowledged row is lost. `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome.
 *
 * @module
 */
import { assert, assertEquals, assertGreaterOrEqual, assertMatch, assertNotEquals, assertNotMatch } from "@std/assert";
import { configuredLimits, readControl } from "../../../pg/instance/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { speaksSql } from "../sql/majors.ts";
import { until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import {
  CLONE_FROM_STANDBY,
  type PgTestScenario,
  runScenarios,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** The programs of PostgreSQL 14. Its test is skipped without them. */
const OLDEST_BIN_DIR = Deno.env.get("TEST_OLDEST_BIN_DIR");
/** How many commits the old primary makes that reach no standby. */
const UNREPLICATED_COMMITS = 3;
/** Each node fetches and copies its PostgreSQL before it is ready. */
const FETCH_TIMEOUT_MS = 240_000;

const CLONE_DIVERGED_PRIMARY: PgTestScenario = [
  "a clone discards the unreplicated commits of an old primary",
  async (scenario) => {
    const { cluster, before: { primary: oldPrimary } } = scenario;
    await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
    const { primary: newPrimary } = await untilFailedOver(scenario);
    assertNotEquals(newPrimary.id, oldPrimary.id);

    oldPrimary.restart();
    await cluster.settled();

    assertMatch(oldPrimary.agent.process().output(), AGENT.clonedFromNode);
    // The history counts the commits that the old primary has lost. Clients may have added unacknowledged ones.
    const [failover] = await cluster.history();
    assertGreaterOrEqual(failover?.discarded_wal[0]?.commits ?? 0, UNREPLICATED_COMMITS);
    // killWithUnreplicatedWal() inserts its rows as writer 0.
    const { rows } = await newPrimary.query("select count(*) from ledger where writer = 0");
    assertEquals(rows, [["0"]]);
  },
];

/** Cloning from a standby does not depend on the version, so one is enough. */
const MAJOR_WITH_CLONE_FROM_STANDBY = 17;

/** The first version whose ALTER SYSTEM accepts unknown parameters, and the newest. */
const MAJORS_WITH_SQL_TESTS = [17, 19];

async function assertRunsMajor(cluster: PgCluster, major: number): Promise<void> {
  const { primary } = await cluster.settled();
  const { rows } = await primary.query("show server_version");
  assertMatch(rows[0]?.[0] ?? "", new RegExp(`^${major}\\.`));
}

/** Compares what pgraft parses from pg_control, and the default that it assumes, with what the server reports. */
async function assertControlFileMatchesServer(node: PgNode, major: number): Promise<void> {
  const control = await readControl(node.dataDir);
  assert(control.ok, JSON.stringify(control));
  const { rows } = await node.query(
    `select min_recovery_end_lsn - '0/0', min_recovery_end_timeline, bytes_per_wal_segment,
       (data_page_checksum_version = 1)::text, current_setting('wal_log_hints')::bool::text, setting, boot_val
     from pg_control_recovery(), pg_control_init(), pg_settings where name = 'max_locks_per_transaction'`,
  );
  const [lsn, timeline, segmentBytes, hasChecksums, walLogHints, maxLocks, defaultMaxLocks] = rows[0] ?? [];
  const defaultLimits = configuredLimits(new Map(), major);

  assertEquals(String(control.value.minRecoveryLsn), lsn);
  assertEquals(String(control.value.minRecoveryTimeline), timeline);
  assertEquals(String(control.value.segmentBytes), segmentBytes);
  assertEquals(String(control.value.hasChecksums), hasChecksums);
  assertEquals(String(control.value.walLogHints), walLogHints);
  assertEquals(String(control.value.standbyLimits.get("max_locks_per_transaction")), maxLocks);
  assertEquals(String(defaultLimits.get("max_locks_per_transaction")), defaultMaxLocks);
}

for (const major of [16, 17, 18, 19]) {
  const options = {
    flags: { "postgresql-version": String(major), "postgresql-from-npm": "true", "bridge-create-extension": "true" },
    readyTimeoutMs: FETCH_TIMEOUT_MS,
  };

  Deno.test(`on npm's PostgreSQL ${major}`, (t) =>
    withPgCluster(options, async (cluster) => {
      const step = orderedSteps(t);

      await step("the primary runs that version", () => assertRunsMajor(cluster, major));

      await step("each standby was created by its first clone", async () => {
        for (const { agent } of await cluster.standbys()) {
          const cloneStarts = agent.process().output().match(/code=clone_started/g);
          assertEquals(cloneStarts?.length, 1);
        }
      });

      await runScenarios(t, cluster, [CLONE_DIVERGED_PRIMARY]);
      // This scenario tags one standby with `clonefrom`, and asserts that the other is then cloned from it.
      if (major === MAJOR_WITH_CLONE_FROM_STANDBY) await runScenarios(t, cluster, [CLONE_FROM_STANDBY]);

      // The file can change between the two readings, so the comparison is repeated.
      await t.step("pgraft reads pg_control as the server does", () =>
        until(async () => {
          for (const node of cluster.nodes) await assertControlFileMatchesServer(node, major);
        }, { what: "the parsed pg_control matches the server" }));

      // These steps test pgraft's SQL interface.
      if (MAJORS_WITH_SQL_TESTS.includes(major)) await speaksSql(t, cluster);
    }));
}

Deno.test(
  "on the oldest supported PostgreSQL",
  { ignore: OLDEST_BIN_DIR === undefined },
  (t) =>
    withPgCluster({ flags: { "postgresql-bin-dir": OLDEST_BIN_DIR ?? "" } }, async (cluster) => {
      const step = orderedSteps(t);

      await step("the primary runs version 14", () => assertRunsMajor(cluster, 14));

      await step("a switchover succeeds", async () => {
        await runCtl(cluster, "switchover --yes");

        await cluster.settled();
      });

      await step("the queries of health doctor use nothing that this version lacks", async () => {
        const { out } = await tryCtl(cluster, "health doctor");

        assertNotMatch(out, /does not exist|Health data is unavailable/);
      });

      await step("health passes", () => until(() => runCtl(cluster, "health"), { what: "health passes" }));
    }),
);

Deno.test("health reports a node whose collation version differs from the database's", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();

    // The made-up version 1 differs from that of the installed ICU library.
    await primary.query(
      "create database old template template0 locale_provider icu icu_locale 'en' collation_version '1'",
    );

    await until(async () => {
      const { out } = await tryCtl(cluster, "health");
      assertMatch(out, /collation of old has version 1, but node\d provides \d/);
    }, { what: "health reports the mismatch" });
  }));
