import { assert, assertEquals, assertMatch } from "@std/assert";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal, startByHand, untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** How many commits the old primary makes that reach no standby. */
const UNREPLICATED_COMMITS = 20;

/** Servers that come back, or that somebody starts or promotes by hand. */
export const REJOIN_SCENARIOS: readonly PgTestScenario[] = [
  [
    "a diverged old primary is rewound or cloned, and its discarded WAL is recorded",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
      const next = await untilFailedOver(scenario);
      assert(next.primary !== primary);

      primary.restart();
      await cluster.settled();
      const { hasRewind } = await findBinaries(null);
      assertMatch(
        primary.agent.process().output(),
        hasRewind ? /node ?\d+ code=rewind_completed/ : AGENT.clonedFromNode,
      );

      const [record] = await cluster.history();
      // All nodes were down, so none can say when writes stopped.
      assertEquals(record?.downtime_ms, null);
      const discarded = record?.discarded_wal.find(({ id }) => id === primary.id);
      assert(discarded);
      assert((discarded.commits ?? 0) >= UNREPLICATED_COMMITS && (discarded.bytes ?? 0) > 0);
      assertEquals(discarded.may_be_acknowledged, false);
      // Writer 0 made the unreplicated commits.
      const { rows } = await next.primary.query("select count(*) from ledger where writer = 0");
      assertEquals(rows, [["0"]]);
    },
  ],
  [
    "the only node left to confirm the barrier must first be rewound (T17)",
    async (scenario) => {
      const { before: { primary } } = scenario;
      await killWithUnreplicatedWal(scenario, UNREPLICATED_COMMITS);
      const next = await untilFailedOver(scenario);

      await next.primary.kill();
      primary.restart();
      await untilFailedOver({ ...scenario, before: next });
      next.primary.restart();
    },
  ],
  [
    "an operator promotes a standby, which is stopped and rejoins",
    async (scenario) => {
      const { cluster, before } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);

      await runAsNodeUser(findProgram("pg_ctl"), "promote", "-D", standby.dataDir, "--no-wait");
      await untilLogged(standby, /code=postgres_stopping .*is the primary/);

      const after = await cluster.settled();
      assertEquals([after.primary.id, after.epoch], [before.primary.id, before.epoch]);
    },
  ],
  [
    "a superuser clears synchronous_standby_names, which is reverted and logged",
    async (scenario) => {
      const { cluster, ledger, before: { primary } } = scenario;
      const showStandbyNames = async (): Promise<string | null> => {
        const { rows } = await primary.queryLocally("show synchronous_standby_names");
        return rows[0]?.[0] ?? null;
      };
      const before = await showStandbyNames();

      await primary.queryLocally("alter system set synchronous_standby_names = ''");
      await primary.queryLocally("select pg_reload_conf()");

      await untilLogged(primary, /code=parameter_change_reverted parameter=synchronous_standby_names actual=""/);
      await until(async () => await showStandbyNames() === before || null, { what: "the setting is restored" });
      await ledger.untilAcknowledged(ROWS);
      await cluster.settled();
    },
  ],
  [
    "an operator starts the old primary by hand, which comes up as a standby that rejects clients",
    async (scenario) => {
      const { before: { primary } } = scenario;
      await primary.kill();
      await untilFailedOver(scenario);

      const socketDir = await startByHand(primary);
      const refusal = await until(async () => {
        try {
          await primary.query("select 1");
          return "it lets clients in";
        } catch (error) {
          const text = String(error);
          return /starting up|not yet accepting/.test(text) ? null : text;
        }
      }, { what: "the server answers clients" });
      assertMatch(refusal, /no pg_hba.conf entry/);

      const socket = `${socketDir}/.s.PGSQL.${primary.port}`;
      {
        using control = await connectPostgres({ address: { socket } });
        const { rows } = await control.query("select pg_is_in_recovery()");
        assertEquals(rows, [["t"]]);
      }

      primary.restart();
    },
  ],
];
