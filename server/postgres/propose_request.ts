import type { ClusterCommand } from "../../pg/cluster/mod.ts";
import { Problem } from "../request/mod.ts";
import type { HighAvailability } from "./ha.ts";

/** Commits an operator's command. Throws a conflict if the state machine refuses it. */
export async function proposeRequest(
  ha: HighAvailability,
  command: ClusterCommand,
): Promise<void> {
  const result = await ha.proposer.propose(command);
  if (result.kind === "done") return;
  throw new Problem("conflict", result.why);
}
