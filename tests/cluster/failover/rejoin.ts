import { assert, assertEquals, assertMatch } from "@std/assert";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal, startByHand, untilLogged } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** How many transactions of the old primary nobody else gets. */
const TAIL = 20;

/** Servers that come back, or that somebody starts or promotes by hand. */
export const REJOIN_SCENARIOS: readonly PgTestScenario[] = [
  [
    "an old primary with a tail of its own is rewound or cloned, and the tail is told of",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      await killWithUnreplicatedWal(scenario, TAIL);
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
      const given = record?.discarded_wal.find(({ id }) => id === primary.id);
      assert(given);
      assert((given.commits ?? 0) >= TAIL && (given.bytes ?? 0) > 0);
      assertEquals(given.may_be_acknowledged, false);
      const { rows } = await next.primary.query("select count(*) from ledger where writer = 0");
      assertEquals(rows, [["0"]]);
    },
  ],
  [
    "who must be rewound is all that is left to hold the barrier (T17)",
    async (scenario) => {
      const { before: { primary } } = scenario;
      await killWithUnreplicatedWal(scenario, TAIL);
      const next = await untilFailedOver(scenario);
      await next.primary.kill();
      primary.restart();
      await untilFailedOver({ ...scenario, before: next });
      next.primary.restart();
    },
  ],
  [
    "an operator promotes a standby: it is ended at once and comes back",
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
    "a superuser empties the list of standbys: it is undone and told",
    async (scenario) => {
      const { cluster, ledger, before: { primary } } = scenario;
      const show = async (): Promise<string | null> => {
        const { rows } = await primary.queryLocally("show synchronous_standby_names");
        return rows[0]?.[0] ?? null;
      };
      const before = await show();
      await primary.queryLocally("alter system set synchronous_standby_names = ''");
      await primary.queryLocally("select pg_reload_conf()");
      await untilLogged(primary, /code=parameter_change_reverted parameter=synchronous_standby_names actual=""/);
      await until(async () => await show() === before || null, { what: "the list is as it was" });
      await ledger.untilAcknowledged(ROWS);
      await cluster.settled();
    },
  ],
  [
    "an operator starts the dead primary's server: it is a closed standby",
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
        using control = await connectPostgres({ place: { socket } });
        const { rows } = await control.query("select pg_is_in_recovery()");
        assertEquals(rows, [["t"]]);
      }
      primary.restart();
    },
  ],
];
