/**
 * The actions of the interactive demo, and what they do to the cluster.
 *
 * @module
 */
import { readProblem } from "../ctl/api_failure.ts";
import type { LabNode } from "../lab/node.ts";
import type { DemoClient } from "./client.ts";
import type { Demo } from "./demo.ts";

/** The API responds to a switchover within a minute; the rest is a margin. */
const SWITCHOVER_TIMEOUT_MS = 75_000;
const SESSION_TIMEOUT_MS = 5000;

/** The user's actions and their keys. */
export const DEMO_ACTIONS = [
  { key: "k", word: "kill", help: "kill primary" },
  { key: "f", word: "freeze", help: "freeze primary" },
  { key: "t", word: "thaw", help: "thaw" },
  { key: "b", word: "back", help: "bring back killed nodes" },
  { key: "s", word: "switchover", help: "switch over" },
  { key: "q", word: "quit", help: "quit" },
] as const;

export type DemoAction = typeof DEMO_ACTIONS[number]["word"];
export type ClusterAction = Exclude<DemoAction, "quit">;

/** Builds the `fetch` options for a request with a JSON body. */
export function jsonRequest(method: string, body: object): RequestInit {
  return { method, headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
}

/**
 * Performs an action, and returns its description. `primaryId` is absent while there is no primary.
 *
 * @throws {Error} With a message for the screen, if the action is not possible now.
 */
export async function performAction(
  action: ClusterAction,
  { cluster: { nodes }, client }: Pick<Demo, "cluster" | "client">,
  primaryId?: number,
): Promise<string> {
  const running = nodes.filter(({ condition }) => condition === "running");
  const primary = running.find(({ id }) => id === primaryId);
  switch (action) {
    case "kill":
      if (!primary) {
        throw new Error("There is no primary to kill: wait for the failover, or bring back the killed nodes");
      }
      await primary.kill();
      return describeAction([primary], "killed");
    case "freeze":
      if (!primary) throw new Error("There is no primary to freeze: wait for the failover, or thaw the frozen nodes");
      primary.freeze();
      return describeAction([primary], "frozen");
    case "thaw": {
      const frozen = nodes.filter(({ condition }) => condition === "frozen");
      if (frozen.length === 0) throw new Error("No node is frozen");
      for (const node of frozen) node.thaw();
      return describeAction(frozen, "thawed");
    }
    case "back": {
      const down = nodes.filter(({ condition }) => condition === "killed" || condition === "ended");
      if (down.length === 0) throw new Error("No node was killed");
      for (const node of down) node.start();
      return describeAction(down, "restarted");
    }
    case "switchover":
      if (!running[0]) throw new Error("No node is running: bring back or thaw a node");
      return await switchOverWithSession(running[0], client);
  }
}

function describeAction(nodes: readonly LabNode[], participle: string): string {
  const names = nodes.map(({ id }) => `node${id}`).join(", ");
  return `${names} ${nodes.length === 1 ? "was" : "were"} ${participle}`;
}

/** Switches over while a session is open. A setting tells whether it survived: the driver would reconnect silently. */
async function switchOverWithSession(node: LabNode, client: DemoClient): Promise<string> {
  using session = client.connect(node, "readWrite");
  // Without a primary this fails, and the refusal of the switchover then says why.
  const isMarked = await session.run("set demo.mark = 'kept'", SESSION_TIMEOUT_MS).then(() => true, () => false);
  await requestSwitchover(node);
  if (!isMarked) return "switchover completed";
  const [row] = await session.run("show demo.mark", SESSION_TIMEOUT_MS).catch(() => []);
  return `switchover ${row?.["demo.mark"] === "kept" ? "kept" : "lost"} an open session`;
}

async function requestSwitchover(node: LabNode): Promise<void> {
  const signal = AbortSignal.timeout(SWITCHOVER_TIMEOUT_MS);
  const response = await node.fetchApi("/v1/switchover", { ...jsonRequest("POST", {}), signal });
  const body = await response.json();
  if (!response.ok) throw new Error(`Switchover failed: ${readProblem(response.status, body).detail}`);
}
