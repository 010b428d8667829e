/**
 * Keeps the WAL that other members may need, and gets the WAL that this one lacks (R41).
 *
 * @module
 */
import { formatLsn, type Lsn, messageOf, withTimeout } from "../../base/mod.ts";
import {
  currentPrimary,
  type Epoch,
  hasCopy,
  newestEpoch,
  newestRule,
  slotName,
} from "../cluster/mod.ts";
import type { WalFile } from "../instance/mod.ts";
import type { AgentStep } from "../policy/mod.ts";
import { isServerAnswering, type WithObserved } from "./latest_view.ts";
import type { WithDurable } from "./stores.ts";

/** The interval between two adjustments of the slots and of their limit. */
const RETENTION_INTERVAL_MS = 2000;

const FETCH_TIMEOUT_MS = 60_000;

/** After so many tries that brought a copy no further, it is cloned. */
const MAX_FETCHES_IN_VAIN = 10;

/** The state of retention and of fetching. */
export interface WithWalSupply extends WithDurable, WithObserved {
  readonly walSupply: {
    retainedAtMs: number;
    /** Where the last fetch began, and how many began there. */
    fetched: { readonly lsn: Lsn; readonly tries: number };
    /** The copy and epoch for which the archive was of no use. */
    lackedBy: string;
  };
}

/** Creates `agent.walSupply`. */
export function createWalSupplyPart(nowMs: number): WithWalSupply["walSupply"] {
  return { retainedAtMs: nowMs, fetched: { lsn: 0, tries: 0 }, lackedBy: "" };
}

function copyInEpoch({ durable: { saved } }: WithWalSupply): string {
  return `${saved.incarnation} ${saved.epoch}`;
}

/** Whether missing WAL is worth looking for in the archive. */
export function mayFetchWal(agent: WithWalSupply): boolean {
  return agent.options.ports.hasArchive() &&
    agent.walSupply.lackedBy !== copyInEpoch(agent);
}

/** Reads from the archive. An attempt ends the wait, because sealing must not wait for it. */
async function readArchive(
  { options: { ports, clock }, stopping }: WithWalSupply,
  epoch: Epoch,
  fromLsn: Lsn,
  toLsn: Lsn,
): Promise<WalFile[]> {
  const over = new AbortController();
  const forget = ports.onChange(() => {
    if (newestEpoch(ports.state()) !== epoch) over.abort();
  });
  const read = await withTimeout(ports.readArchivedWal(epoch, fromLsn, toLsn), {
    clock,
    timeoutMs: FETCH_TIMEOUT_MS,
    signal: AbortSignal.any([over.signal, stopping.signal]),
  }).finally(forget);
  if (read) return read.value;
  throw new Error(
    `The archive did not give the WAL at ${formatLsn(fromLsn)} in time`,
  );
}

/**
 * Copies the next segments from the archive. It is a step of the agent's loop, so no WAL arrives after a seal (R12).
 * The upstream has removed these segments, so no walreceiver writes to them.
 */
export async function fetchWal(
  agent: WithWalSupply,
  { epoch, fromLsn, toLsn }: Extract<AgentStep, { kind: "fetch_wal" }>,
): Promise<void> {
  const { walSupply, options: { instance, log } } = agent;
  const { lsn, tries } = walSupply.fetched;
  if (tries === 0) {
    log(
      "info",
      "The upstream has removed WAL that this standby needs: taking it from the archive",
    );
  }
  walSupply.fetched = { lsn: fromLsn, tries: lsn === fromLsn ? tries + 1 : 1 };
  const files = walSupply.fetched.tries > MAX_FETCHES_IN_VAIN
    ? []
    : await readArchive(agent, epoch, fromLsn, toLsn);
  for (const file of files) await instance.putWalFile(file);
  if (files.length > 0) return;
  walSupply.lackedBy = copyInEpoch(agent);
  walSupply.fetched = { lsn: 0, tries: 0 };
  log(
    "warning",
    `The archive does not give the WAL at ${
      formatLsn(fromLsn)
    } either, so a clone follows`,
  );
}

/** Copies the archived segment that has an LSN, for a rewind. Returns false if it can't. */
export async function restoreSegment(
  agent: WithWalSupply,
  epoch: Epoch,
  lsn: Lsn,
): Promise<boolean> {
  const { instance, ports, log } = agent.options;
  if (!ports.hasArchive()) return false;
  try {
    const [file] = await readArchive(agent, epoch, lsn, lsn + 1);
    if (file) await instance.putWalFile(file);
    return file !== undefined;
  } catch (error) {
    log("warning", messageOf(error));
    return false;
  }
}

/** Moves the slots of members that stream elsewhere, and fits the limit of all slots to the disk. */
export async function retainWal(agent: WithWalSupply): Promise<void> {
  const { walSupply, options: { id, instance, ports, clock, log } } = agent;
  const nowMs = clock.nowMs();
  const state = ports.state();
  const isDue = nowMs - walSupply.retainedAtMs >= RETENTION_INTERVAL_MS;
  if (!isDue || state.phase.kind !== "open" || !isServerAnswering(agent)) {
    return;
  }
  walSupply.retainedAtMs = nowMs;
  const { epoch } = state.phase;
  const positions = new Map<string, Lsn>();
  for (const other of state.members.keys()) {
    const report = ports.reportOf(other);
    const isOnHistory = other === currentPrimary(state)?.id ||
      ports.isStreaming(other, epoch) && report?.following?.upstream !== id;
    if (other === id || !isOnHistory || !report?.position) continue;
    positions.set(slotName(other), report.position.lsn);
  }
  try {
    if (positions.size > 0) await instance.advanceSlots(positions);
    await instance.fitRetention(neededBytes(agent));
  } catch (error) {
    log("debug", `Could not adjust the retention of WAL: ${messageOf(error)}`);
  }
}

/** How far the k-th best connected standby of the sync rule is behind this primary. */
function neededBytes({ observed: { view }, options }: WithWalSupply): number {
  const rule = newestRule(options.ports.state());
  if (view?.server.kind !== "primary" || !rule?.required) return 0;
  const { flushLsn, standbys } = view.server;
  const lags = standbys
    .filter((one) => one.flushLsn > 0 && hasCopy(rule.standbys, one.copy))
    .map((one) => flushLsn - one.flushLsn).toSorted((a, b) => a - b);
  return lags.slice(0, rule.required).at(-1) ?? 0;
}
