import { invariant, randomIdentity, systemRandom } from "../../base/mod.ts";
import {
  type Configuration,
  decodeConfiguration,
  encodeConfiguration,
  type Entry,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import { createMemoryLogStore, createMemoryNetwork } from "../memory/mod.ts";
import type { RaftLogStore, StoredLog } from "../ports.ts";
import { createRaftServer } from "./server.ts";
import type { RaftServer, RaftServerOptions } from "./types.ts";

/** The chunk size for copying a snapshot. */
const COPY_BYTES = 1 << 20;

/** An in-memory single-member cluster, built from the log of a member whose cluster lost its quorum. */
export interface SingleMemberCluster {
  /** The configuration of the old cluster. */
  readonly former: Configuration;
  /** The member. It is the leader, and commits to memory only. */
  readonly raft: RaftServer;
  /**
   * Stops the in-memory cluster and writes its new entries to the member's store atomically. From then on the member
   * belongs to the new cluster.
   */
  keep(): Promise<void>;
  /** Closes the store. Without a call of `keep`, all changes are discarded. */
  close(): Promise<void>;
}

/**
 * Starts a member in memory as a single-member cluster. Its store stays locked and unchanged.
 *
 * The whole log is committed, as by any new leader: an entry may be committed without this member knowing. The caller
 * must give the member a new key, or the former members could still connect to it.
 *
 * @param options The member; its transport is not used.
 * @throws {RaftError} If the store is empty, or the node is not a member.
 */
export async function startSingleMemberCluster(
  options: Omit<RaftServerOptions, "transport">,
): Promise<SingleMemberCluster> {
  const { id, cluster, store } = options;
  const stored = await store.open({
    clusterId: cluster.clusterId,
    nodeId: id,
    incarnation: randomIdentity(systemRandom()),
  });
  try {
    const former = newestConfiguration(stored);
    const draft = createMemoryLogStore();
    await copyLog(store, stored, draft);
    const first = firstEntry(stored, former, id);
    await draft.append({
      hardState: { term: first.term, votedFor: id, commit: first.index },
      entries: [first],
    });
    const raft = createRaftServer({
      ...options,
      // No snapshots: `keep` needs all new entries.
      cluster: { ...cluster, snapshotDistance: 0 },
      store: draft,
      transport: createMemoryNetwork().transport(id),
    });
    await raft.start();
    raft.forceElection();
    return {
      former,
      raft,
      keep: async () => {
        await raft.stop({ handOver: false });
        const { hardState, entries } = await draft.open(stored.identity);
        const made = entries.filter(({ index }) => index >= first.index);
        await store.append({ hardState, entries: made });
      },
      close: async () => {
        await raft.stop({ handOver: false });
        await store.close();
      },
    };
  } catch (error) {
    await store.close();
    throw error;
  }
}

function newestConfiguration(
  { entries, snapshot }: StoredLog,
): Configuration {
  const newest = entries.findLast(({ kind }) => kind === "configuration");
  const configuration = newest === undefined
    ? snapshot?.configuration
    : decodeConfiguration(newest.data);
  if (configuration !== undefined) return configuration;
  throw new RaftError("bad_call", "The node belongs to no group yet");
}

async function copyLog(
  store: RaftLogStore,
  { identity, snapshot, baseIndex, entries }: StoredLog,
  draft: RaftLogStore,
): Promise<void> {
  await draft.open(identity);
  if (snapshot !== null) {
    const { index, term, configuration, configurationIndex } = snapshot;
    const writer = await draft.beginSnapshot({
      index,
      term,
      configuration,
      configurationIndex,
    });
    for (let at = 0; at < snapshot.sizeBytes;) {
      const piece = await store.readSnapshot(index, at, COPY_BYTES);
      invariant(piece.length > 0, "a snapshot has the size that it says");
      await writer.write(piece);
      at += piece.length;
    }
    await writer.commit();
    await draft.reset(index, term);
  }
  const from = snapshot?.index ?? baseIndex;
  const left = entries.filter(({ index }) => index > from);
  await draft.append({ hardState: null, entries: left });
}

/** The configuration entry that leaves only this member, in a term above all that it has seen. */
function firstEntry(
  { identity, hardState, snapshot, entries }: StoredLog,
  former: Configuration,
  id: number,
): Entry {
  const own = former.members.find((member) =>
    member.id === id && member.incarnation === identity.incarnation
  );
  if (own === undefined) {
    throw new RaftError("membership", `Node ${id} was removed from its group`);
  }
  const last = entries.at(-1) ?? snapshot ?? { index: 0 };
  const members = [{ ...own, role: "voter", promoteTo: null } as const];
  return {
    index: Math.max(last.index, snapshot?.index ?? 0) + 1,
    term: hardState.term + 1,
    kind: "configuration",
    data: encodeConfiguration({ ...former, members }),
  };
}
