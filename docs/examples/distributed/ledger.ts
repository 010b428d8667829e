import { type NodeId, RaftError } from "../../../raft/mod.ts";
import { textToByteString } from "../../../raft/node/mod.ts";
import type { KvMachine } from "../../../server/kv/machine.ts";
import { encodeKvOperation } from "../../../server/kv/operation.ts";
import { type ExampleGroup, type ExampleNode, nodesWithIds, showLine } from "./nodes.ts";

/** The outcomes of the writes. */
export interface ExampleLedger {
  /** Distinguishes this run's writes from those of an earlier run in the same directory. */
  readonly run: string;
  next: number;
  readonly acknowledged: string[];
  /** Writes that were neither acknowledged nor refused. They may have committed. */
  readonly unknown: string[];
}

/** Makes an empty ledger. */
export function createLedger(): ExampleLedger {
  const run = crypto.randomUUID();
  return { run, next: 1, acknowledged: [], unknown: [] };
}

/** Writes keys concurrently, with one client per node. */
export async function writeKeys(
  demo: ExampleGroup,
  ledger: ExampleLedger,
  ids: readonly NodeId[],
  count: number,
): Promise<void> {
  const last = ledger.next + count;
  const before = ledger.acknowledged.length;
  await Promise.all(
    nodesWithIds(demo, ids).map(async (node) => {
      while (ledger.next < last) await writeOne(node, ledger, ledger.next++);
    }),
  );
  const done = ledger.acknowledged.length - before;
  const through = `nodes ${ids.join(", ")}`;
  showLine(`   ${done} of ${count} writes through ${through} are acknowledged.`);
}

async function writeOne({ server }: ExampleNode, ledger: ExampleLedger, number: number): Promise<void> {
  const key = `write ${number}`;
  const data = encodeKvOperation({
    type: "put",
    key: textToByteString(key),
    value: textToByteString(ledger.run),
    returnPrevious: false,
  });
  try {
    await server.proposeOperation({ kind: "custom", data });
    ledger.acknowledged.push(key);
  } catch (error) {
    if (!(error instanceof RaftError)) throw error;
    if (error.code === "outcome_unknown") ledger.unknown.push(key);
    showLine(`   "${key}" failed: ${error.message}`);
  }
}

function countLost(machine: KvMachine, ledger: ExampleLedger): number {
  const expected = textToByteString(ledger.run);
  return ledger.acknowledged.filter((key) => machine.get(textToByteString(key))?.value !== expected).length;
}

/** Prints each node's state. Returns whether the nodes agree and no write was lost. */
export async function verifyNodes(demo: ExampleGroup, ledger: ExampleLedger): Promise<boolean> {
  const digests = new Set<number>();
  let lost = 0;
  showLine("   node  role      term  applied  keys  digest");
  for (const { id, server, machine } of demo.nodes.values()) {
    const digest = await server.read(() => machine.digest());
    const { role, term, appliedIndex } = server.status();
    digests.add(digest);
    lost += countLost(machine, ledger);
    const cells = [
      String(id).padStart(7),
      role.padEnd(8),
      String(term).padStart(5),
      String(appliedIndex).padStart(8),
      String(machine.size()).padStart(5),
      digest.toString(16).padStart(8, "0"),
    ];
    showLine(cells.join("  "));
  }
  const { acknowledged, unknown } = ledger;
  showLine(`   ${acknowledged.length} writes acknowledged, ${lost} lost, ` + `${unknown.length} of unknown outcome.`);
  const consistent = digests.size === 1 && lost === 0;
  showLine(consistent ? "Consistent." : "NOT CONSISTENT.");
  return consistent;
}
