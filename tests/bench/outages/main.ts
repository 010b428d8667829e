/**
 * Measures the failure model on the fault stand: which faults cause a failover, how long a client cannot commit, and
 * how long the history says that it could not.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { present } from "../../../base/mod.ts";
import type { LabSession } from "../../../cli/lab/session.ts";
import { StopListener } from "../../../cli/lab/stop_listener.ts";
import type { HistoryRecordJson } from "../../../server/status/schemas.ts";
import { print, say } from "../../kits/base/print.ts";
import { RUN_PGRAFT } from "../../kits/nodes/mod.ts";
import { isolateStand, printStandEvidence, runStandLine } from "../../stand/run.ts";
import { EXPECT_TIMEOUT_MS, Stand } from "../../stand/stand.ts";
import { parseStandLayout, STAND_PORTS } from "../../stand/system.ts";
import { measureWrites } from "./stand_writer.ts";

interface Fault {
  /** The stand's commands that inject it. */
  readonly commands: readonly string[];
  /** Whether the primary and all idle sessions must survive it. */
  readonly isTransient: boolean;
  /** The number of CPU-bound queries that run on one standby meanwhile. */
  readonly busyQueries?: number;
}

const FAULTS: Readonly<Record<string, Fault>> = {
  "machine-pause": { commands: ["freeze primary", "wait 5s", "thaw"], isTransient: true },
  "network-pause": { commands: ["brainsplit 1", "brainsplit 2", "wait 5s", "flush"], isTransient: true },
  "disk-pause": { commands: ["disk hang all", "wait 5s", "disk ok"], isTransient: true },
  "machine-lost": { commands: ["brainsplit primary"], isTransient: false },
  "machine-lost-busy": { commands: ["wait 12s", "brainsplit primary"], isTransient: false, busyQueries: 12 },
  "port-blocked": { commands: ["block primary"], isTransient: false },
  "disk-hung": { commands: ["disk hang primary"], isTransient: false },
  "agent-killed": { commands: ["kill agent primary"], isTransient: false },
  "node-killed": { commands: ["kill primary"], isTransient: false },
};

const USAGE = `Usage: deno task bench outages [FAULT...] [--rounds N] [--failover-timeout TIME]   (as root)

Faults (by default all): ${Object.keys(FAULTS).join(", ")}

The primary is the Raft leader in odd rounds, and a standby in even rounds. The exit status is 1 if a pause causes a
failover or terminates an idle session, or if an acknowledged row is lost.`;
const LOG_LINES = 40;
const BUSY_QUERY = "do $$ begin loop end loop; end $$";

async function run(stand: Stand, ...lines: readonly string[]): Promise<void> {
  for (const line of lines) await runStandLine(stand, line);
}

/** The driver reconnects silently, so only the backend's PID shows whether a session has survived. */
async function backendPid(session: LabSession): Promise<unknown> {
  const [row] = await session.run("select pg_backend_pid() as pid", EXPECT_TIMEOUT_MS);
  return row?.["pid"];
}

async function measurePause(stand: Stand, { commands }: Fault): Promise<string> {
  using stack = new DisposableStack();
  const direct = stand.machines.map((machine) => stack.use(machine.connect()));
  const routed = stand.machines.map((machine) => stack.use(machine.connect(STAND_PORTS.readWrite)));
  const sessions = [...direct, ...routed];
  const before = await Promise.all(sessions.map(backendPid));
  const { downtimeMs } = await measureWrites(stand, "standby1", ...commands);
  // Observe until well after failover_timeout, counted from the start of the pause.
  await run(stand, "wait 5s", "expect no-failover");
  const after = await Promise.all(sessions.map(backendPid));
  const terminated = after.filter((pid, index) => pid !== before[index]).length;
  if (terminated > 0) throw new Error(`${terminated} of ${sessions.length} idle sessions were terminated`);
  return `downtime ${downtimeMs} ms, no failover, all ${sessions.length} idle sessions survived`;
}

async function measureFailover(stand: Stand, { commands, busyQueries = 0 }: Fault): Promise<string> {
  const standby = present(stand.named(["standby2"])[0], "a standby");
  const busy = Promise.allSettled(
    Array.from({ length: busyQueries }, () => standby.query(BUSY_QUERY, EXPECT_TIMEOUT_MS)),
  );
  const { downtimeMs } = await measureWrites(stand, "standby1", ...commands, "expect failover");
  await run(
    stand,
    `sql standby2 select from pg_stat_activity where case when query = '${BUSY_QUERY}' then not pg_terminate_backend(pid) end`,
  );
  await busy;
  const { history }: { history: HistoryRecordJson[] } = JSON.parse(await stand.ctl(standby, "history", "--json"));
  const record = present(history.toSorted((a, b) => b.epoch - a.epoch)[0], "the failover's record");
  return `downtime ${downtimeMs} ms, reported ${record.downtime_ms} ms (${record.reason})`;
}

async function measure(stand: Stand, name: string, rounds: number): Promise<void> {
  const fault = present(FAULTS[name], "the fault");
  for (let round = 1; round <= rounds; round++) {
    const leader = stand.named([round % 2 === 1 ? "primary" : "standby1"])[0]?.id;
    if (leader !== stand.roles?.leader_id) await run(stand, `ctl raft transfer ${leader}`, "expect healthy");
    const result = await (fault.isTransient ? measurePause(stand, fault) : measureFailover(stand, fault));
    print(`${name} ${round}: ${result}; load ${Deno.loadavg()[0]?.toFixed(1)}`);
    await run(stand, "heal", "expect healthy");
  }
}

async function main(): Promise<number> {
  const args = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["rounds", "failover-timeout"],
    default: { rounds: "10" },
  });
  const names = args._.length > 0 ? args._.map(String) : Object.keys(FAULTS);
  const rounds = Number(args.rounds);
  if (args.help || !(rounds >= 1) || !names.every((name) => Object.hasOwn(FAULTS, name))) {
    print(USAGE);
    return args.help ? 0 : 2;
  }
  await isolateStand({ major: null, printLine: say });
  using stop = new StopListener();
  await using stand = new Stand({
    layout: parseStandLayout(3, ""),
    major: null,
    program: [Deno.execPath(), ...RUN_PGRAFT],
    printLine: say,
    hasOwnClocks: false,
    signal: stop.signal,
  });
  await stand.start();
  try {
    if (args["failover-timeout"]) await run(stand, `ctl config set failover_timeout=${args["failover-timeout"]}`);
    await run(stand, "expect healthy");
    for (const name of names) await measure(stand, name, rounds);
  } catch (error) {
    if (!stop.signal.aborted) await printStandEvidence(stand, LOG_LINES);
    throw error;
  }
  return 0;
}

if (import.meta.main) Deno.exit(await main());
