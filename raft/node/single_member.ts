/**
 * Disaster recovery after the permanent loss of a quorum: turns one member's log into a new cluster.
 *
 * This bypasses consensus, and loses any committed entry that the member lacks. So the new cluster first runs as a
 * draft in memory, which the caller can inspect and change, and then keep or discard.
 *
 * @module
 */
import { invariant, pollUntil, systemClock, systemRandom } from "../../base/mod.ts";
import {
  type Configuration,
  decodeConfiguration,
  encodeConfiguration,
  type Entry,
  type Member,
  type NodeId,
  type SnapshotMeta,
} from "../core/mod.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import type { RaftLogStore, SnapshotWriter, StoredLog } from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import type { RaftServer, RaftServerOptions, RaftStatus } from "./types.ts";
import { createRaftServer, openStore, SNAPSHOT_READ_BYTES } from "./server.ts";
import { check } from "./validation.ts";

/** How far a recovered cluster skips ahead: further than the old one can have advanced during a partition. */
const RECOVERY_JUMP = { entries: 10_000_000_000, terms: 1_000_000 };
const SNAPSHOT_WAIT = { timeoutMs: 300_000, everyMs: 10 };

/** An in-memory single-member cluster, built from the log of a member whose cluster lost its quorum. */
export interface SingleMemberCluster {
  /** The configuration of the old cluster. */
  readonly former: Configuration;
  /** Where the member's log ended in the old cluster. */
  readonly formerEnd: Pick<RaftStatus, "lastTerm" | "lastIndex">;
  /** The member. It is the leader, and commits to memory only. */
  readonly raft: RaftServer;
  /**
   * Stops the in-memory cluster and writes its new entries to the member's store atomically. From then on the member
   * belongs to the new cluster.
   *
   * @param followers Former members that stay. They get a snapshot in place of their logs, and vote once they have it.
   * If the argument is omitted, no snapshot is made, and the new entries are appended to the existing log.
   */
  keep(followers?: readonly NodeId[]): Promise<void>;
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
  const stored = await openStore(options, systemRandom());
  try {
    const former = newestConfiguration(stored);
    const draft = createMemoryLogStore();
    await copyLog(store, stored, draft);
    const takeover = soleMemberEntry(stored, former, id);
    const hardState = { term: takeover.term, votedFor: id, commit: takeover.index };
    await draft.append({ hardState, entries: [takeover] });

    const raft = createRaftServer({
      ...options,
      // No snapshots: `keep` needs all new entries.
      cluster: { ...cluster, snapshotDistance: 0 },
      store: draft,
      transport: createMemoryNetwork().transport(id),
    });
    await raft.start();
    raft.forceElection();

    const formerLast = stored.entries.at(-1) ?? stored.snapshot;
    const recovery = { raft, draft, store, stored };
    return {
      former,
      formerEnd: { lastIndex: takeover.index - 1, lastTerm: formerLast?.term ?? 0 },
      raft,
      keep: async (followers) => {
        if (followers) {
          const staying = former.members.filter((member) => member.id !== id && followers.includes(member.id));
          return await keepAsSnapshot(recovery, staying);
        }
        await keepAsEntries(recovery, takeover.index);
      },
      close: async () => {
        await raft.stop({ transferLeadership: false });
        await store.close();
      },
    };
  } catch (error) {
    await store.close();
    throw error;
  }
}

/** A running draft, and the member's store that it was copied from. */
interface Recovery {
  readonly raft: RaftServer;
  readonly draft: RaftLogStore;
  readonly store: RaftLogStore;
  /** The content of `store` when it was opened. */
  readonly stored: StoredLog;
}

/** Appends the draft's new entries to the member's log, in one atomic write. This is enough if no follower stays. */
async function keepAsEntries({ raft, draft, store, stored }: Recovery, firstNewIndex: number): Promise<void> {
  await raft.stop({ transferLeadership: false });
  const { hardState, entries } = await draft.open(stored.identity);
  const newEntries = entries.filter(({ index }) => index >= firstNewIndex);
  await store.append({ hardState, entries: newEntries });
}

/**
 * Stores the draft as a snapshot far beyond every index and term of the old cluster, which may have kept running. So no
 * follower mistakes an old entry for a new one, and every former member sees the new configuration as newer.
 */
async function keepAsSnapshot(
  { raft, draft, store, stored }: Recovery,
  followers: readonly Member[],
): Promise<void> {
  const { identity, hardState } = stored;
  const { appliedIndex } = raft.status();
  raft.takeSnapshot();
  const isTaken = (): true | null => raft.status().snapshotIndex >= appliedIndex ? true : null;
  // A timeout is detected below, from the snapshot that the draft has actually stored.
  await pollUntil(isTaken, { clock: systemClock(), ...SNAPSHOT_WAIT });
  await raft.stop({ transferLeadership: false });
  const { snapshot } = await draft.open(identity);
  check(snapshot !== null && snapshot.index >= appliedIndex, "Timed out waiting for the snapshot; try again");

  const index = snapshot.index + RECOVERY_JUMP.entries;
  const term = snapshot.term + RECOVERY_JUMP.terms;
  // The followers start as learners, so that this member alone is a quorum until they have the snapshot.
  const learners = followers.map((member): Member => ({
    ...member,
    role: "learner",
    promoteTo: member.role === "witness" ? "witness" : "voter",
  }));
  const members = [...snapshot.configuration.members, ...learners].sort((a, b) => a.id - b.id);

  // Committing the snapshot is the atomic switch to the new cluster. A crash before it leaves only a higher term.
  await store.append({ hardState: { ...hardState, term, votedFor: 0 }, entries: [] });
  const writer = await store.beginSnapshot({ index, term, configuration: { members }, configurationIndex: index });
  await copySnapshot(draft, snapshot, writer);
  await store.reset(index, term);
}

async function copySnapshot(from: RaftLogStore, { index, sizeBytes }: SnapshotMeta, to: SnapshotWriter): Promise<void> {
  for (let offset = 0; offset < sizeBytes;) {
    const piece = await from.readSnapshot(index, offset, SNAPSHOT_READ_BYTES);
    invariant(piece.length > 0, "a snapshot is as long as its metadata says");
    await to.write(piece);
    offset += piece.length;
  }
  await to.commit();
}

/** Returns the last configuration in the log, committed or not, or else that of the snapshot. */
function newestConfiguration({ entries, snapshot }: StoredLog): Configuration {
  const newest = entries.findLast(({ kind }) => kind === "configuration");
  const configuration = newest === undefined ? snapshot?.configuration : decodeConfiguration(newest.data);
  check(configuration !== undefined, "The node is not a member of a Raft group yet");
  return configuration;
}

/** Opens the draft, and fills it with the member's snapshot and the entries after it. */
async function copyLog(
  store: RaftLogStore,
  { identity, snapshot, baseIndex, entries }: StoredLog,
  draft: RaftLogStore,
): Promise<void> {
  await draft.open(identity);
  if (snapshot !== null) {
    const { index, term } = snapshot;
    await copySnapshot(store, snapshot, await draft.beginSnapshot(snapshot));
    await draft.reset(index, term);
  }
  const from = snapshot?.index ?? baseIndex;
  const uncompacted = entries.filter(({ index }) => index > from);
  await draft.append({ hardState: null, entries: uncompacted });
}

/** The configuration entry that leaves only this member, in a term above all that it has seen. */
function soleMemberEntry(
  { identity, hardState, snapshot, entries }: StoredLog,
  former: Configuration,
  id: number,
): Entry {
  const self = former.members.find((member) => member.id === id && member.incarnation === identity.incarnation);
  check(self !== undefined, `Node ${id} was removed from its Raft group`, "membership");
  const members = [{ ...self, role: "voter", promoteTo: null } as const];
  return {
    index: Math.max(entries.at(-1)?.index ?? 0, snapshot?.index ?? 0) + 1,
    term: hardState.term + 1,
    kind: "configuration",
    data: encodeConfiguration({ ...former, members }),
  };
}
