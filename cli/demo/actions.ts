import { readProblem } from "../ctl/problem.ts";
import type { DemoNodeProcess } from "./node.ts";
import type { DemoAction } from "./screen.ts";
import type { DemoClusterStatus } from "./view.ts";

/** The result of an action: done, or refused with a reason. */
export type DemoActionResult =
  | { readonly kind: "done"; readonly what: string }
  | { readonly kind: "refused"; readonly why: string };

/** A switchover answers within a minute. */
const SWITCHOVER_TIMEOUT_MS = 75_000;

function named(nodes: readonly DemoNodeProcess[]): string {
  const ids = nodes.map(({ id }) => String(id));
  return ids.length === 1
    ? `node ${ids[0]} was`
    : `nodes ${ids.join(", ")} were`;
}

async function switchOver(
  nodes: readonly DemoNodeProcess[],
): Promise<DemoActionResult> {
  const node = nodes.find((one) => one.condition() === "running");
  if (node === undefined) {
    return { kind: "refused", why: "No node runs: bring one back" };
  }
  const response = await node.ask("/v1/switchover", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: "{}",
    signal: AbortSignal.timeout(SWITCHOVER_TIMEOUT_MS),
  });
  const answer: unknown = await response.json();
  if (response.ok) return { kind: "done", what: "the primary was changed" };
  const why = readProblem(response.status, answer).body.detail ??
    `status ${response.status}`;
  return { kind: "refused", why: `There was no switchover: ${why}` };
}

/**
 * Performs an action that the user requested.
 *
 * @param action The action.
 * @param nodes The nodes.
 * @param view The latest cluster status.
 * @returns The result.
 */
export async function runDemoAction(
  action: Exclude<DemoAction, "quit">,
  nodes: readonly DemoNodeProcess[],
  view: DemoClusterStatus | null,
): Promise<DemoActionResult> {
  const primary = nodes.find(({ id }) => id === view?.primary?.id);
  const refused = (why: string): DemoActionResult => ({ kind: "refused", why });
  switch (action) {
    case "switchover":
      return await switchOver(nodes);
    case "kill":
      if (primary?.condition() !== "running") {
        return refused(
          "There is no primary to kill: wait, or bring nodes back",
        );
      }
      await primary.kill();
      return { kind: "done", what: `${named([primary])} killed` };
    case "freeze":
      if (primary?.condition() !== "running") {
        return refused("There is no primary to freeze: wait, or thaw");
      }
      primary.freeze();
      return { kind: "done", what: `${named([primary])} frozen` };
    case "thaw": {
      const frozen = nodes.filter((node) => node.condition() === "frozen");
      if (frozen.length === 0) return refused("No node is frozen");
      for (const node of frozen) node.thaw();
      return { kind: "done", what: `${named(frozen)} thawed` };
    }
    case "back": {
      const gone = nodes.filter((node) =>
        ["killed", "ended"].includes(node.condition())
      );
      if (gone.length === 0) return refused("No node was killed");
      for (const node of gone) node.start();
      return { kind: "done", what: `${named(gone)} brought back` };
    }
  }
}
