/**
 * Breaks a cluster on the fault stand, one or two faults at a time, while clients keep invariants. The seed gives the
 * faults; their effects also depend on timing.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { every, messageOf, pause, systemClock } from "../../../base/mod.ts";
import { StopListener } from "../../../cli/lab/stop_listener.ts";
import { DEFAULT_FAILOVER_TIMEOUT_MS } from "../../../pg/cluster/mod.ts";
import { print, printText, say } from "../../kits/base/print.ts";
import { RUN_PGRAFT } from "../../kits/nodes/mod.ts";
import { isolateStand, printStandEvidence, runStandLine } from "../../stand/run.ts";
import { Stand } from "../../stand/stand.ts";
import { parseStandLayout, STAND_SPREADS, StandRefusal } from "../../stand/system.ts";
import { awaitFirstBackup, checkChaosArchive } from "./archive.ts";
import { type ChaosRecorder, createChaosRecorder, formatChaosTable } from "./report.ts";
import { type ChaosRound, chaosSchedule } from "./schedule.ts";
import { startWorkloads } from "./workloads.ts";

const USAGE = `Usage: deno task gate cluster/chaos --debug [options]   (as root)

  --minutes N    how long (10)
  --seed S       which faults, in which order (drawn)
  --nodes N      3 to 9 (3)
  --layout L     zones or sites, instead of --nodes; most faults are then theirs
  --from R       skip the rounds before round R (1)
  --every S      seconds from one round's start to the next, at least (15)
  --megabytes N  the size of the database (1000)
  --postgres V   the major version (the newest installed)
  --other FILE   an older version of pgraft, which makes the cluster; nodes
                 change between the two, and there are no backups
`;
const SAMPLE_MS = 50;
const LOG_LINES = 60;

interface ChaosPlan {
  readonly rounds: Iterable<readonly [number, ChaosRound]>;
  readonly minutes: number;
  readonly everyMs: number;
  readonly megabytes: number;
}

/** During one fault, a second may be impossible, and an operator may be refused. */
async function runLines(stand: Stand, lines: readonly string[]): Promise<void> {
  for (const line of lines) {
    await runStandLine(stand, line).catch((error) => {
      if (!(error instanceof StandRefusal) || / needs? /.test(error.message) && !line.startsWith("ctl")) throw error;
      print(`Refused: ${line}: ${error.message}`);
    });
  }
}

/** Returns the violation that ended the run, or null. */
async function runRounds(stand: Stand, recorder: ChaosRecorder, plan: ChaosPlan): Promise<string | null> {
  if (stand.options.hasBackups) await awaitFirstBackup(stand);
  await using workloads = await startWorkloads(stand, plan.megabytes);
  await runStandLine(stand, "expect healthy");
  const endMs = performance.now() + plan.minutes * 60_000;
  let moment = "";
  try {
    for (const [number, round] of plan.rounds) {
      const startedMs = performance.now();
      if (startedMs >= endMs || workloads.violations.length > 0) break;
      moment = `round ${number} at ${
        new Date().toISOString()
      }, primary ${stand.roles?.primary?.id}, leader ${stand.roles?.leader_id}: ${round.lines.join("; ")}`;
      print(moment);
      recorder.beginRound(round.kind);
      await runLines(stand, round.lines);
      const gapMs = recorder.rounds.at(-1)?.longestGapMs ?? 0;
      print(`  the longest gap: ${Math.round(gapMs)} ms`);
      // A run that passes prints no logs, so this is the only record of the cause.
      if (gapMs >= DEFAULT_FAILOVER_TIMEOUT_MS) await runLines(stand, ["ctl history --limit 3"]);
      await pause(systemClock(), Math.max(0, startedMs + plan.everyMs - performance.now()), stand.signal);
    }
    recorder.end();
    print(`Checked: ${await workloads.finish()}`);
    if (stand.options.hasBackups) await checkChaosArchive(stand);
    if (workloads.violations.length === 0) return null;
    throw new Error(workloads.violations.slice(0, LOG_LINES).join("\n"));
  } catch (error) {
    stand.signal.throwIfAborted();
    await printStandEvidence(stand, LOG_LINES);
    return `${moment}\n${messageOf(error)}`;
  }
}

async function main(): Promise<number> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["minutes", "seed", "nodes", "layout", "from", "every", "megabytes", "postgres", "other"],
    default: {
      minutes: "10",
      nodes: "3",
      from: "1",
      every: "15",
      megabytes: "1000",
      seed: String(crypto.getRandomValues(new Uint16Array(1))[0]),
    },
  });
  const layout = (["zones", "sites"] as const).find((one) => one === given.layout);
  const spread = layout && STAND_SPREADS[layout];
  const numbers = [
    given.minutes,
    given.seed,
    spread?.places.length ?? given.nodes,
    given.from,
    given.every,
    given.megabytes,
  ].map(Number);
  const [minutes = 0, seed = 0, nodes = 0, from = 0, seconds = 0, megabytes = 0] = numbers;
  if (given.help || layout !== given.layout || nodes < 3 || from < 1 || !numbers.every((one) => one >= 0)) {
    printText(USAGE);
    return given.help ? 0 : 2;
  }
  const major = given.postgres ? Number(given.postgres) : null;
  await isolateStand({ major, printLine: say });
  const shape = layout ? `--layout ${layout}` : `--nodes ${nodes}`;
  const replay =
    `deno task gate cluster/chaos --debug --minutes ${minutes} ${shape} --megabytes ${megabytes} --seed ${seed}` +
    (given.other === undefined ? "" : ` --other ${given.other}`);
  print(replay);
  using stop = new StopListener();
  const recorder = createChaosRecorder(() => performance.now());
  await using stand = new Stand({
    layout: parseStandLayout(nodes, "", spread),
    major,
    program: [Deno.execPath(), ...RUN_PGRAFT],
    // A new cluster has the feature level of the version that makes it, and an older one could not join that.
    firstProgram: given.other === undefined ? undefined : [await Deno.realPath(given.other)],
    printLine: say,
    signal: stop.signal,
    hasBackups: given.other === undefined,
    onAcknowledged: recorder.acknowledged,
  });
  await stand.start();
  const timer = every(systemClock(), SAMPLE_MS, () => recorder.sample(isMajorityWhole(stand)));
  const rounds = chaosSchedule({ seed, nodes: stand.dataMachines.length, layout, otherProgram: given.other ?? null })
    .map((round, at) => [at + 1, round] as const).drop(from - 1);
  const verdict = await runRounds(stand, recorder, { rounds, minutes, everyMs: seconds * 1000, megabytes }).then(
    (violation) => violation && `VIOLATION by ${violation}`,
    (error) => `Not finished: ${stop.failure?.stack ?? messageOf(error)}`,
  );
  timer.cancel();
  print(`\n${formatChaosTable(recorder.rounds)}\n${replay}\n${verdict ?? "No violation"}`);
  return verdict === null ? 0 : 1;
}

/** Whether more than half of the voters work, and reach each other both ways. */
function isMajorityWhole(stand: Stand): boolean {
  const machines = stand.options.layout.spread?.kind === "site" ? stand.named(["near"]) : stand.machines;
  const cuts = stand.network.links.filter(({ isCut }) => isCut);
  const groups = machines.filter(({ isWhole }) => isWhole).reduce<number[][]>(
    (all, { id }) => all.flatMap((group) => [group, [...group, id]]),
    [[]],
  );
  return groups.some((group) =>
    group.length > machines.length / 2 && !cuts.some(({ from, to }) => group.includes(from) && group.includes(to))
  );
}

if (import.meta.main) {
  Deno.exit(
    await main().catch((error) => {
      print(messageOf(error));
      return 1;
    }),
  );
}
