import type { NodeClient } from "./client.ts";

/** How long a process has to answer. */
const ANSWER_TIMEOUT_MS = 1000;

/** A process with an API. */
interface Examined {
  readonly id: number;
  readonly client: NodeClient;
  process(): { readonly pid: number };
}

/**
 * Describes nodes that seem stuck: whether each responds and, if not, what its threads are waiting for.
 *
 * @param nodes The running nodes.
 * @returns One line per node.
 */
export async function diagnoseProcesses(nodes: readonly Examined[]): Promise<string> {
  const lines = await Promise.all(nodes.map(async (node) => {
    const { pid } = node.process();
    const answer = await answerOf(node.client);
    const threads = answer === null ? `; ${await threadsOf(pid)}` : "";
    const what = answer === null ? "does not answer" : `answers ${answer}`;
    return `node ${node.id} (process ${pid}) ${what}${threads}\n`;
  }));
  return lines.join("");
}

async function answerOf(client: NodeClient): Promise<number | null> {
  try {
    const response = await client.fetch("/livez", { signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS) });
    await response.body?.cancel();
    return response.status;
  } catch {
    return null;
  }
}

/** Returns the name, state and kernel wait channel of each thread. */
async function threadsOf(pid: number): Promise<string> {
  const threads: string[] = [];
  try {
    for await (const { name } of Deno.readDir(`/proc/${pid}/task`)) {
      const at = `/proc/${pid}/task/${name}`;
      const stat = await Deno.readTextFile(`${at}/stat`);
      const wait = await Deno.readTextFile(`${at}/wchan`);
      const [, comm = "", state = ""] = /\((.*)\) (\S)/.exec(stat) ?? [];
      threads.push(`${comm} ${state} ${wait}`);
    }
  } catch (error) {
    threads.push(String(error));
  }
  return threads.join(", ");
}
