/**
 * Records the actions of the interactive demo. The downtime of an action is measured until writes have resumed, or
 * until the next action begins.
 *
 * @module
 */
import type { ClusterJson } from "../../server/status/schemas.ts";
import type { DemoClient } from "./client.ts";
import type { ScreenEvent } from "./screen.ts";

/** An event's downtime is final once this many rows were acknowledged after it. */
const ROWS_UNTIL_RECOVERED = 30;

/** An action whose downtime is still being measured. */
interface Measurement {
  readonly event: ScreenEvent;
  /** The epoch before the action, if there was a primary. Each change of primary raises the epoch. */
  readonly previousEpoch: number | undefined;
}

/** The past actions, each with its downtime and outcome. */
export class ActionHistory {
  readonly #events: ScreenEvent[] = [];
  #measurement: Measurement | null = null;

  constructor(private readonly client: DemoClient) {}

  get events(): readonly ScreenEvent[] {
    return this.#events;
  }

  /** Runs an action, which returns its description, and starts to measure it. One that throws is not recorded. */
  async record(view: ClusterJson | null, action: () => Promise<string>): Promise<void> {
    // The client has only one measurement, so take the previous action's last reading before resetting it.
    this.update(view);
    this.#measurement = null;
    this.client.startMeasurement();

    const event = { what: await action(), downtimeMs: 0, outcome: "" };
    this.#events.push(event);
    this.#measurement = { event, previousEpoch: view?.primary?.epoch };
  }

  /** Updates the latest event's downtime. Returns the event if this call has completed its measurement. */
  update(view: ClusterJson | null): ScreenEvent | null {
    if (this.#measurement === null) return null;
    const { event, previousEpoch } = this.#measurement;
    event.downtimeMs = this.client.downtimeMs;
    const haveWritesResumed = this.client.measuredRows >= ROWS_UNTIL_RECOVERED;
    if (!view?.primary || !haveWritesResumed) return null;

    const { id, epoch } = view.primary;
    event.outcome = epoch === previousEpoch ? `node${id} is still the primary` : `node${id} is now the primary`;
    this.#measurement = null;
    return event;
  }
}
