/**
 * Samples the memory of the nodes.
 *
 * @module
 */
import { commandLineOf, type PgNode, readOrEmpty } from "../../kits/postgres/mod.ts";

const SAMPLE_MS = 500;

/** One node's memory at one time, in MB. */
export interface MemorySample {
  readonly resident: number;
  /** The rest of the resident memory is mostly Deno's code, which the kernel shares and may drop. */
  readonly anonymous: number;
  /** The resident memory, plus the anonymous memory of the backup workers. */
  readonly withWorkers: number;
}

/** Returns 0 if the process has exited. */
function readMegabytes(pid: number | string, field: "VmRSS" | "RssAnon"): number {
  const kilobytes = new RegExp(`^${field}:\\s+(\\d+) kB$`, "m").exec(readOrEmpty(`/proc/${pid}/status`))?.[1];
  return Number(kilobytes ?? 0) * 1024 / 1_000_000;
}

function takeSample(pid: number): MemorySample {
  const children = readOrEmpty(`/proc/${pid}/task/${pid}/children`).split(" ").filter(Boolean).map(Number);
  const workers = children.filter((child) => commandLineOf(child).includes("worker.js"));
  const resident = readMegabytes(pid, "VmRSS");
  return {
    resident,
    anonymous: readMegabytes(pid, "RssAnon"),
    withWorkers: workers.reduce((sum, worker) => sum + readMegabytes(worker, "RssAnon"), resident),
  };
}

/** Samples one node's process until disposal. */
export class MemorySampler implements Disposable {
  readonly name: string;
  readonly samples: MemorySample[] = [];
  readonly #timer: ReturnType<typeof setInterval>;

  constructor({ id, agent }: PgNode) {
    const { pid } = agent.process();
    this.name = `node${id}`;
    this.#timer = setInterval(() => this.samples.push(takeSample(pid)), SAMPLE_MS);
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }
}
