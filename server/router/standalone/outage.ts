/**
 * Tells a standalone router's clients why no node confirms its routes. They may have no access to a database node, so
 * the text names what the router itself has seen.
 *
 * @module
 */
import type { RouterOutage } from "../data_path/route_table.ts";

// The texts of failures come from the network, and go into an error message.
const MAX_REASONS = 3;
const MAX_REASON_LENGTH = 200;
const MAX_URLS_PER_REASON = 5;

/** The router's contact with one node. */
export interface NodeContact {
  readonly url: string;
  readonly isResponding: boolean;
  /** Why the last poll failed; null if it succeeded, or none has ended yet. */
  readonly lastError: string | null;
}

/** Explains a missing lease. */
export function explainOutage(nodes: readonly NodeContact[]): RouterOutage {
  const failing = nodes.filter(({ isResponding }) => !isResponding);
  const failures = listFailures(failing);
  if (failing.length === nodes.length) {
    return {
      cause: `this router gets no routes from any node${failures}`,
      hint: "Check that the nodes are running, and that the router's host can reach their API. If the token or the " +
        "cluster's CA has changed, as in a restore, run pgraft ctl token router NAME on a database node, and the " +
        "command that it prints on the router's host.",
    };
  }
  return {
    cause: `the nodes that this router reaches have no quorum${failures}`,
    hint: "Check the cluster with pgraft ctl status on a database node.",
  };
}

/** Names each reason once, after the nodes that it applies to. */
function listFailures(failing: readonly NodeContact[]): string {
  if (failing.length === 0) return "";
  const byReason = Map.groupBy(failing, ({ lastError }) => lastError ?? "No response yet");
  // A reason that many nodes share is more likely the cause than that of a node which no longer exists.
  const groups = [...byReason].toSorted(([, a], [, b]) => b.length - a.length).slice(0, MAX_REASONS);
  const parts = groups.map(([reason, group]) => {
    const urls = group.slice(0, MAX_URLS_PER_REASON).map(({ url }) => url);
    return `${urls.join(", ")}: ${reason.slice(0, MAX_REASON_LENGTH)}`;
  });
  return `. ${parts.join("; ")}`.replace(/\p{Cc}+/gu, " ");
}
