/**
 * Looks for files in the data directory that would fail a backup or a clone, before one is needed.
 *
 * @module
 */
import type { Clock } from "../../../base/mod.ts";
import { type CopyObstacle, type DataDir, inspectFiles } from "../../../pg/instance/mod.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";

const MIN_PAUSE_MS = 30_000;
/** The pause is at least this many times as long as the scan, so that a large directory is scanned less often. */
const PAUSE_FACTOR = 100;
const MAX_PAUSE_MS = 3_600_000;

/** Scans on demand, one scan at a time. It has no timer of its own. */
export class FileWatch {
  /** The result of the last scan. Only this class writes it. */
  obstacles: readonly CopyObstacle[] = [];
  #dueAtMs = -Infinity;
  #scanning: Promise<void> | null = null;

  /** `servingData` returns null while PostgreSQL is not serving, when its directory may be incomplete. */
  constructor(private readonly clock: Clock, private readonly servingData: () => DataDir | null) {}

  /** Starts a scan if one is due. */
  tick(): void {
    if (this.clock.nowMs() >= this.#dueAtMs) this.#start();
  }

  /** Scans now, or joins the scan in progress. Never rejects. */
  async refresh(): Promise<void> {
    this.#start();
    await this.#scanning;
  }

  #start(): void {
    const data = this.servingData();
    if (data !== null) this.#scanning ??= this.#scan(data);
  }

  async #scan(data: DataDir): Promise<void> {
    const startedAtMs = this.clock.nowMs();
    const inspection = await inspectFiles(data).catch(logAtDebug("Could not inspect the data directory"));
    if (inspection) this.obstacles = inspection.obstacles;
    const nowMs = this.clock.nowMs();
    this.#dueAtMs = nowMs + Math.min(MAX_PAUSE_MS, Math.max(MIN_PAUSE_MS, PAUSE_FACTOR * (nowMs - startedAtMs)));
    this.#scanning = null;
  }
}
