/**
 * Injects faults of all classes into a real cluster, one or two at a time, while clients record their writes. Checks
 * that no acknowledged row is lost or duplicated, that exactly one server accepts writes, and that writes resume
 * after every fault. The seed selects the faults, but their effects depend on timing.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { type Random, seededRandom } from "../base/mod.ts";
import {
  checkLedger,
  type Ledger,
  type PgCluster,
  startLedger,
  startPgCluster,
} from "../testing/postgres/mod.ts";
import {
  CHAOS_FAULTS,
  type ChaosFault,
  type ChaosRound,
  type HealFault,
  pickChaosTarget,
} from "./chaos_faults.ts";
import {
  type FigureColumn,
  formatFigure,
  median,
  quantile,
  tableHead,
  tableRow,
} from "./figures.ts";
import { printToTerminal, runBenchmark } from "./terminal.ts";
import { longestWriteGap } from "./write_probe.ts";

const USAGE = `Usage: deno task chaos [options]

  --minutes N   how long (10)
  --seed S      which faults, in which order (drawn)
`;

const MINUTE_MS = 60_000;
/** The number of rounds between two ledger checks. */
const ROUNDS_PER_LEDGER = 20;
const ROWS_BETWEEN = 50;
const TWO_FAULTS_SHARE = 0.25;
const MAX_LASTING_MS = 3000;
const WHOLE_TIMEOUT_MS = 180_000;
const WRITERS = 3;

const COLUMNS: readonly FigureColumn[] = [
  { title: "fault", width: 26, isText: true },
  { title: "times", width: 6 },
  { title: "median", width: 8 },
  { title: "p95", width: 8 },
  { title: "max ms", width: 8 },
];

interface Chaos {
  readonly cluster: PgCluster;
  readonly random: Random;
  readonly untilMs: number;
  /** The longest write gap of each round, by fault name. */
  readonly silencesMs: Map<string, number[]>;
  rounds: number;
  rows: number;
}

/** Runs rounds until time is up, starting a new ledger after each check. */
async function run(chaos: Chaos): Promise<void> {
  while (performance.now() < chaos.untilMs) {
    const { primary } = await chaos.cluster.settled(WHOLE_TIMEOUT_MS);
    await primary.query("truncate ledger");
    await using ledger = startLedger({
      hosts: chaos.cluster.hosts(),
      writers: WRITERS,
    });
    for (let round = 0; round < ROUNDS_PER_LEDGER; round++) {
      if (performance.now() >= chaos.untilMs) break;
      await runRound(chaos, ledger);
    }
    await judge(chaos, ledger);
  }
}

async function runRound(chaos: Chaos, ledger: Ledger): Promise<void> {
  const { cluster, random } = chaos;
  await ledger.untilAcknowledged(ROWS_BETWEEN, WHOLE_TIMEOUT_MS);
  const { primary } = await cluster.settled(WHOLE_TIMEOUT_MS);
  const standbys = await cluster.standbys();
  const round: ChaosRound = { cluster, random, primary, standbys };
  const startMs = performance.now();
  const faults = [pickChaosTarget(random, CHAOS_FAULTS)];
  if (random.next() < TWO_FAULTS_SHARE) {
    faults.push(pickChaosTarget(random, CHAOS_FAULTS));
  }
  await strikeAll(round, faults);
  await ledger.untilAcknowledged(ROWS_BETWEEN, WHOLE_TIMEOUT_MS);
  const acknowledged = ledger.rows().filter(({ outcome }) =>
    outcome === "acknowledged"
  ).map(({ sentMs, endMs }) => ({ sentMs, ackMs: endMs }));
  const { lengthMs } = longestWriteGap(acknowledged, startMs, Infinity);
  const name = faults.length > 1 ? "two at a time" : faults[0]?.name ?? "";
  const known = chaos.silencesMs.get(name) ?? [];
  chaos.silencesMs.set(name, [...known, lengthMs]);
  chaos.rounds += 1;
}

/** Injects the faults so that they overlap, then heals them. */
async function strikeAll(
  round: ChaosRound,
  faults: readonly ChaosFault[],
): Promise<void> {
  const heals: HealFault[] = [];
  try {
    for (const fault of faults) {
      heals.push(await fault.strike(round));
      await pause(round.random.next() * MAX_LASTING_MS);
    }
  } finally {
    for (const heal of heals) await heal();
  }
}

async function pause(ms: number): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  setTimeout(resolve, ms);
  await promise;
}

async function judge(chaos: Chaos, ledger: Ledger): Promise<void> {
  const { primaries, ...faults } = await checkLedger(chaos.cluster, ledger);
  chaos.rows +=
    ledger.rows().filter(({ outcome }) => outcome === "acknowledged").length;
  const isSound = primaries.length === 1 &&
    Object.values(faults).every((list) => list.length === 0);
  if (isSound) return;
  throw new Error(
    `After ${chaos.rounds} rounds: ${JSON.stringify({ primaries, ...faults })}`,
  );
}

async function report({ silencesMs }: Chaos): Promise<void> {
  await printToTerminal(tableHead(COLUMNS));
  for (const [name, list] of [...silencesMs].toSorted()) {
    await printToTerminal(tableRow(COLUMNS, [
      name,
      String(list.length),
      formatFigure(median(list)),
      formatFigure(quantile(list, 0.95)),
      formatFigure(quantile(list, 1)),
    ]));
  }
  await printToTerminal(
    "\nThe longest time between two acknowledged rows of a round, which includes how long the fault lasts.\n",
  );
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["minutes", "seed"],
    alias: { help: "h" },
    default: { minutes: "10" },
  });
  if (given.help) return await printToTerminal(USAGE);
  const seed = Number(
    given.seed ?? crypto.getRandomValues(new Uint16Array(1))[0],
  );
  await printToTerminal(
    `deno task chaos --minutes ${given.minutes} --seed ${seed}\n\n`,
  );
  await using cluster = await startPgCluster();
  const chaos: Chaos = {
    cluster,
    random: seededRandom(seed),
    untilMs: performance.now() + Number(given.minutes) * MINUTE_MS,
    silencesMs: new Map(),
    rounds: 0,
    rows: 0,
  };
  try {
    await Promise.race([interrupted, run(chaos)]);
    const { rounds, rows } = chaos;
    await printToTerminal(
      `${rounds} rounds, ${rows} acknowledged rows: none is lost, none is there twice\n\n`,
    );
  } catch (cause) {
    throw new Error(`Seed ${seed}\n${cluster.output()}`, { cause });
  } finally {
    await report(chaos);
  }
}

if (import.meta.main) await runBenchmark(main);
