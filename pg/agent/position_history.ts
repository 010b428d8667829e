/**
 * Remembers when the primary reported each WAL position, so that a standby's lag can be expressed as a time.
 *
 * @module
 */
import { comparePositions, type Position } from "../cluster/mod.ts";

/** How many of the primary's positions are kept. The older they are, the further apart. */
const MAX_POSITIONS = 256;

/** A bounded series of samples. */
export class PositionHistory {
  /** Timestamped positions of the open primary, oldest first. */
  #positions: (Position & { readonly atMs: number })[] = [];

  record(position: Position, atMs: number): void {
    const last = this.#positions.at(-1);
    // A deposed primary may still report.
    if (last && position.epoch < last.epoch) return;

    this.#positions.push({ ...position, atMs });
    if (this.#positions.length <= MAX_POSITIONS) return;
    // Drop every second sample of the older half.
    this.#positions = this.#positions.filter((_, index) => index % 2 === 0 || index > MAX_POSITIONS / 2);
  }

  /** When the primary last reported no more WAL than `position`; null if no sample is that old. */
  lastTimeAt(position: Position): number | null {
    const sample = this.#positions.findLast((candidate) => comparePositions(candidate, position) <= 0);
    return sample?.atMs ?? null;
  }
}
