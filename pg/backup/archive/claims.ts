/**
 * Ownership of an archive (R50 in docs/internals/rules.md).
 *
 * A copy of a cluster, such as one booted from disk snapshots, has the archive's ID, the key and the Raft log of its
 * original. Only the repository can tell the two apart. The primary commits a claim, which is the next number with a
 * random nonce, and then creates the object of that number if it is absent. Only one cluster can create it:
 *
 *     original:  commits (8, nonce A), creates object 8, reads back A   -> holds the archive
 *     copy:      commits (8, nonce B), finds object 8, reads back A     -> has lost it
 *
 * @module
 */
import { forEachInParallel, numbersBetween } from "../../../base/mod.ts";
import { claimKey, IDENTITY_KEY, listClaims } from "./layout.ts";
import { ArchiveDamage, damageOf, type ObjectStore } from "./object_store.ts";
import type { ArchiveCommand, Claim, WalArchive } from "./types.ts";

/** How often the primary renews its claim. A snapshot older than this always loses to a running original. */
export const CLAIM_INTERVAL_MS = 60_000;
const MAX_PARALLEL_WRITES = 8;
/** Equals no real nonce. */
const UNREADABLE_NONCE = "";

/**
 * Reads a claim's nonce, or null if the claim does not exist. An unreadable claim may have been written by a copy of
 * the cluster with a new key, so it yields a nonce that matches none.
 */
async function readNonce(store: ObjectStore, number: number): Promise<string | null> {
  const bytes = await store.read(claimKey(number)).catch(damageOf);
  if (bytes instanceof ArchiveDamage) return UNREADABLE_NONCE;
  return bytes && new TextDecoder().decode(bytes);
}

/**
 * Compares a cluster's last committed claim with the repository.
 *
 * An absent claim was either never written or has expired. Claims expire oldest first and are read here newest first,
 * so finding one proves that the absent ones after it were never written.
 */
export async function checkClaim(store: ObjectStore, { number, nonce }: Claim): Promise<"held" | "unwritten" | "lost"> {
  // Another primary has already extended the chain.
  if (await readNonce(store, number + 1) !== null) return "lost";
  const stored = await readNonce(store, number);
  if (stored !== null) return stored === nonce ? "held" : "lost";

  // The claim is absent. It has expired if its predecessor is gone too. The first claim has no predecessor, but it is
  // written before any other object, so it has expired if the identity object exists, even a damaged one.
  const hasExpired = number === 1
    ? await store.read(IDENTITY_KEY).catch(damageOf) !== null
    : await readNonce(store, number - 1) === null;
  return hasExpired ? "lost" : "unwritten";
}

/**
 * Extends the chain in a copy of the repository up to the cluster's last claim, which would otherwise count as lost.
 * Returns the number of the claim before the chain's first.
 */
export async function completeClaims(copy: ObjectStore, { claim, expiredClaims }: WalArchive): Promise<number> {
  const stored = await listClaims(copy);
  // Another cluster is ahead. Writing our claim again after it has expired would hide that.
  if (stored.some((number) => number > claim.number)) return expiredClaims;

  const first = Math.min(expiredClaims + 1, stored[0] ?? Infinity);
  const absent = new Set(numbersBetween(first, claim.number + 1)).difference(new Set(stored));
  // The earlier nonces are forgotten. Any will do, because those claims have a successor.
  const nonce = new TextEncoder().encode(claim.nonce);
  await forEachInParallel([...absent], MAX_PARALLEL_WRITES, (number) => copy.create(claimKey(number), nonce));
  return first - 1;
}

/** What {@linkcode Ownership} needs from its node. */
export interface OwnershipPorts {
  /** Monotonic. */
  nowMs(): number;
  randomNonce(): string;
  /** The archive in the latest replicated state; null if there is none. */
  archive(): WalArchive | null;
  /** Resolves once the command is applied on this node. */
  propose(command: ArchiveCommand): Promise<void>;
  openStore(archive: WalArchive): Promise<ObjectStore>;
  /** Throws if the repository is unmounted, in which case all claims appear to be absent. */
  confirmRepository(archive: WalArchive): Promise<void>;
}

/** This node must not change the archive. */
export class NotOwner extends Error {
  override readonly name = "NotOwner";
}

/** Identifies a tenure: the period in which one primary writes to one archive, in one location. */
export function tenureOf({ id, epoch, movedAtClaim }: WalArchive): string {
  return `${id} ${epoch} ${movedAtClaim}`;
}

/** Renews the primary's claim, and verifies it before the archive is changed. */
export class Ownership {
  readonly #ports: OwnershipPorts;
  /** The last renewal by this process. A disk snapshot does not include it, so a copy must renew before it writes. */
  #renewed = { tenure: "", atMs: 0 };
  #renewing: Promise<void> | null = null;

  constructor(ports: OwnershipPorts) {
    this.#ports = ports;
  }

  /** Whether this process has claimed the archive in its present tenure. Uploads then need no quorum. */
  isAcquired(archive: WalArchive): boolean {
    return this.#renewed.tenure === tenureOf(archive);
  }

  /** Appends a new claim to the chain if one is due. Concurrent callers share one renewal. */
  async renewIfDue(archive: WalArchive): Promise<void> {
    const { tenure, atMs } = this.#renewed;
    if (tenure === tenureOf(archive) && this.#ports.nowMs() - atMs < CLAIM_INTERVAL_MS) return;
    this.#renewing ??= this.#renew(archive).finally(() => {
      this.#renewing = null;
    });
    await this.#renewing;
  }

  /** Throws unless objects may be created, and returns the current state. Only the first call needs a quorum. */
  async requireForUpload(archive: WalArchive): Promise<WalArchive> {
    if (this.isAcquired(archive)) await this.#verify(archive);
    else await this.renewIfDue(archive);
    // The renewal that this call has shared may have been started for another tenure.
    if (!this.isAcquired(archive)) {
      throw new NotOwner("This node has not yet acquired ownership of the archive");
    }
    return this.#current(archive);
  }

  /** Throws unless objects may be deleted. A full repository accepts no new claim, so the previous one is enough. */
  async requireForDeletion(archive: WalArchive): Promise<void> {
    // Storage services report a lack of space in many ways, so any failure falls back to verifying the last claim. That
    // throws in turn if the claim is lost or the repository is unavailable.
    await this.requireForUpload(archive).catch(() => this.#verify(archive));
  }

  async #renew(archive: WalArchive): Promise<void> {
    const ports = this.#ports;
    // The chain must have no hole, so a claim that an earlier primary has only committed is written first.
    const { number } = await this.#write(archive);
    const claim = { number: number + 1, nonce: ports.randomNonce() };
    await ports.propose({ type: "claim", epoch: archive.epoch, archive: archive.id, claim });
    await this.#write(archive);
    this.#renewed = { tenure: tenureOf(archive), atMs: ports.nowMs() };
  }

  /** Returns the last committed claim, once it is in the repository. */
  async #write(archive: WalArchive): Promise<Claim> {
    const { claim, isWritten } = await this.#verify(archive);
    if (isWritten) return claim;
    const store = await this.#ports.openStore(archive);
    await store.create(claimKey(claim.number), new TextEncoder().encode(claim.nonce));
    // Read the claim back instead of trusting `create`: a retry finds its own object, and some storage overwrites.
    if ((await this.#verify(archive)).isWritten) return claim;
    throw new NotOwner(`Could not read back ${claimKey(claim.number)} after writing it to the backup repository`);
  }

  /** Throws if the claim is lost, after recording that in the replicated state. */
  async #verify(archive: WalArchive): Promise<{ readonly claim: Claim; readonly isWritten: boolean }> {
    const ports = this.#ports;
    const { claim } = this.#current(archive);
    const status = await checkClaim(await ports.openStore(archive), claim);
    if (status !== "lost") return { claim, isWritten: status === "held" };
    // The claim only appears lost if this node has renewed it during the check. Verify the new one instead.
    if (this.#current(archive).claim.number !== claim.number) return await this.#verify(archive);
    // An unmounted repository also looks like a lost claim. Rule that out before the archive is given up.
    await ports.confirmRepository(archive);
    // A deposed primary gets here too, when it finds its successor's claim. That is harmless, because the reducer
    // refuses a command from an earlier primary.
    await ports.propose({ type: "claim_lost", epoch: archive.epoch, archive: archive.id, number: claim.number });
    throw new NotOwner(`Another cluster has taken over archive ${archive.id}`);
  }

  /** Returns the latest state of `archive`. Throws if its tenure has ended. */
  #current(archive: WalArchive): WalArchive {
    const current = this.#ports.archive();
    if (current && tenureOf(current) === tenureOf(archive)) return current;
    throw new NotOwner(`This node no longer writes to archive ${archive.id}`);
  }
}
