import { present } from "../../../base/mod.ts";
import { LedgerWriter } from "../../../cli/lab/ledger.ts";
import { runStandLine } from "../../stand/run.ts";
import { EXPECT_TIMEOUT_MS, type Stand } from "../../stand/stand.ts";
import { STAND_PORTS } from "../../stand/system.ts";
import { type Acknowledged, longestWriteGap } from "../measure/write_gap.ts";

const WRITE_INTERVAL_MS = 20;

/** What one client saw. */
interface WriteFigures {
  /** The longest time without a commit. */
  readonly downtimeMs: number;
}

/** Runs commands of the stand while a client writes through a node's router. */
export async function measureWrites(stand: Stand, node: string, ...lines: string[]): Promise<WriteFigures> {
  const machine = present(stand.named([node])[0], "a machine");
  const commits: Acknowledged[] = [];
  const writer = new LedgerWriter({
    everyMs: WRITE_INTERVAL_MS,
    retryMs: WRITE_INTERVAL_MS,
    connect: () => machine.connect(STAND_PORTS.readWrite),
    insert: async (session, number) => {
      const sentMs = performance.now();
      await session.run(`insert into stand_rows values ('bench', ${number})`, EXPECT_TIMEOUT_MS);
      commits.push({ sentMs, ackMs: performance.now() });
    },
  });
  await using _writing = { [Symbol.asyncDispose]: () => writer.stop() };
  await stand.expect("the client writes", () => commits.length > 0);
  const fromMs = performance.now();
  for (const line of lines) await runStandLine(stand, line);
  const untilMs = performance.now();
  await stand.expect("the client writes again", () => (commits.at(-1)?.sentMs ?? 0) > untilMs);
  return {
    downtimeMs: Math.round(longestWriteGap(commits, fromMs, untilMs).lengthMs),
  };
}
