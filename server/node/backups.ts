import type { ArchiveResult } from "../../pg/archive/mod.ts";
import { type BackupService, startBackupService } from "../backup/mod.ts";
import { downloadFromMember } from "../postgres/mod.ts";
import { createPartProposer } from "../state/mod.ts";
import type { Node } from "./node.ts";

/** Starts the backup service of a member; null on a witness. */
export function startNodeBackups(node: Node): BackupService | null {
  const { config, local, ha, raft, machine, relay, stopping: { signal } } =
    node;
  if (!local || !ha) return null;
  return startBackupService({
    ...{ ...local, config, ha, signal },
    state: machine.archive,
    onChange: raft.onChange,
    isMember: () => node.stage === "running",
    async propose(command): Promise<void> {
      signal.throwIfAborted();
      const data = new TextEncoder().encode(JSON.stringify(command));
      const bytes = await createPartProposer(raft)({
        part: "archive",
        once: null,
        data,
      }, {});
      const result: ArchiveResult = JSON.parse(new TextDecoder().decode(bytes));
      if (result.kind === "refused") throw new Error(result.why);
    },
    download: (from, name) =>
      downloadFromMember(raft, relay.http(), from, name, signal),
  });
}
