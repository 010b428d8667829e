/**
 * Measures on the fault stand what the loss of a zone, a second site and a switch of site cost a client.
 *
 * @module
 */
import { assertRejects } from "@std/assert";
import { parseArgs } from "@std/cli";
import { present } from "../../../base/mod.ts";
import { LedgerWriter } from "../../../cli/lab/ledger.ts";
import { StopListener } from "../../../cli/lab/stop_listener.ts";
import { RUN_PGRAFT } from "../../kits/nodes/mod.ts";
import { isolateStand, printStandEvidence, runStandLine } from "../../stand/run.ts";
import { EXPECT_TIMEOUT_MS, Stand } from "../../stand/stand.ts";
import { parseStandLayout, runSystemProgram, STAND_PORTS, STAND_SPREADS } from "../../stand/system.ts";
import { measureWrites } from "../measure/stand_writer.ts";
import { printToTerminal } from "../measure/terminal.ts";

const USAGE = `Usage: deno task bench layouts zones|sites [--rounds N]   (as root)
       deno task bench layouts sites --disaster sudden|cut

sudden: the primary's site loses power. cut: its link fails first.

Without a disaster, it fails if one of the stand's clients loses an acknowledged row.`;
const PAUSE_MS = 20;
const MAX_RECOVER_TRIES = 20;
const LOG_LINES = 40;

function say(line: string): Promise<void> {
  return printToTerminal(`${line}\n`);
}

async function run(stand: Stand, ...lines: string[]): Promise<void> {
  for (const line of lines) await runStandLine(stand, line);
}

async function loseZones(stand: Stand, withLeader: boolean): Promise<void> {
  for (const [lost, left, name] of [["near", "far", "primary's"], ["far", "near", "other"]] as const) {
    const leader = withLeader ? "with" : "without";
    const id = stand.named([withLeader ? lost : left])[0]?.id;
    if (id !== stand.roles?.leader_id) await run(stand, `ctl raft transfer ${id}`, "expect healthy");
    const { downtimeMs } = await measureWrites(stand, left, `brainsplit ${lost}`, "wait 1s");
    await run(stand, "heal", "expect healthy");
    await say(`The ${name} zone goes silent, ${leader} the leader: gap ${downtimeMs} ms, no row lost`);
  }
}

async function switchSite(stand: Stand): Promise<void> {
  const both = await measureWrites(stand, "primary", "wait 3s");
  await run(stand, "stop far");
  const one = await measureWrites(stand, "primary", "wait 3s");
  await say(
    `A commit takes ${both.commitMs.toFixed(2)} ms, and ${one.commitMs.toFixed(2)} ms with the second site stopped`,
  );
  await run(stand, "heal", "expect healthy");
  const countErrors = (): number =>
    stand.clients.flatMap(({ via, writer }) => via === "router" ? writer.doubtful : []).length;
  const before = countErrors();
  const { downtimeMs, errors } = await measureWrites(stand, "primary", "ctl site switch @far --yes", "expect healthy");
  await say(`A switch of site: pause ${downtimeMs} ms, ${errors + countErrors() - before} client errors, no row lost`);
}

async function loseSite(stand: Stand, how: string): Promise<void> {
  const [near, far] = [stand.named(["near"]), stand.named(["far"])];
  const recover = async (...flags: string[]): Promise<void> => {
    const words = [
      "recover",
      "--site",
      `${stand.placeOf(far[0]?.id)}`,
      "--lost",
      near.map(({ id }) => id).join(),
      ...flags,
    ];
    let triesLeft = MAX_RECOVER_TRIES;
    const on = (id?: number): Promise<string> => {
      const { command: [program = "", ...args], configFile } = present(stand.machine(id), "a machine").node;
      return runSystemProgram(program, ...args, ...words, "--config", configFile).catch((error) =>
        // A busy node keeps its leader for longer (R39).
        /has a majority/.test(`${error}`) && --triesLeft > 0 ? on(id) : Promise.reject(error)
      );
    };
    await on(far[0]?.id).catch((error) => {
      const other = /Run the command on node(\d)/.exec(`${error}`);
      return other ? on(Number(other[1])) : Promise.reject(error);
    });
  };
  const acknowledgedAtMs = new Map<number, number>();
  const writer = new LedgerWriter({
    everyMs: PAUSE_MS,
    retryMs: PAUSE_MS,
    connect: () => present(stand.named(["primary"])[0], "the primary").connect(),
    insert: async (session, number) => {
      await session.run(`insert into stand_rows values ('bench', ${number})`, EXPECT_TIMEOUT_MS);
      acknowledgedAtMs.set(number, performance.now());
    },
  });
  await using _writing = { [Symbol.asyncDispose]: () => (writer.disconnect(), writer.stop()) };
  await run(stand, "wait 10s");
  if (how !== "sudden") await run(stand, "brainsplit near", "wait 5s");
  if (how === "cut") await assertRejects(() => recover("--skip-archive"), Error, "The archive grows");
  await run(stand, "brainsplit near", "freeze near", "poweroff near", "wait 2s");
  const startMs = performance.now();
  await recover("--skip-archive");
  using session = present(far[0], "a machine").connect(STAND_PORTS.readWrite);
  const rows = await stand.expect(
    "the site opens",
    () => session.run("select number from stand_rows where client = 'bench'", EXPECT_TIMEOUT_MS),
  );
  const held = new Set(rows.map(({ number }) => Number(number)));
  const lost = [...acknowledgedAtMs].filter(([number]) => !held.has(number)).map(([, atMs]) => atMs);
  const lostMs = Math.round((lost.at(-1) ?? 0) - (lost[0] ?? 0));
  await say(
    `The site opens after ${
      Math.round(performance.now() - startMs)
    } ms, without ${lost.length} of ${acknowledgedAtMs.size} commits: those of the last ${lostMs} ms`,
  );
}

async function main(): Promise<number> {
  const { _: [name], rounds, disaster, help } = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["rounds", "disaster"],
    default: { rounds: "5" },
  });
  const isKnown = !disaster || name === "sites" && ["sudden", "cut"].includes(disaster);
  if (help || !isKnown || name !== "zones" && name !== "sites" || !(Number(rounds) >= 1)) {
    await say(USAGE);
    return help ? 0 : 2;
  }
  await isolateStand({ major: null, say });
  using stop = new StopListener();
  await using stand = new Stand({
    layout: parseStandLayout(null, "", STAND_SPREADS[name]),
    major: null,
    program: [Deno.execPath(), ...RUN_PGRAFT],
    say,
    hasBackups: Boolean(disaster),
    hasOwnClocks: false,
    signal: stop.signal,
  });
  await stand.start();
  try {
    await run(stand, "expect healthy");
    if (disaster) await loseSite(stand, disaster);
    for (let round = 1; !disaster && round <= Number(rounds); round++) {
      await say(`Round ${round}, at a load of ${Deno.loadavg()[0]?.toFixed(1)}`);
      await (name === "zones" ? loseZones(stand, round % 2 === 0) : switchSite(stand));
    }
  } catch (error) {
    if (!stop.signal.aborted) await printStandEvidence(stand, LOG_LINES);
    throw error;
  }
  return 0;
}

if (import.meta.main) Deno.exit(await main());
