import { setTimeout as sleep } from "node:timers/promises";
import { present } from "../../base/mod.ts";
import type { SymptomJson } from "../../server/status/finding_schemas.ts";
import { connectToWritable, LEDGER_TABLE } from "../kits/postgres/mod.ts";
import { note, type Observer } from "./observer.ts";
import type { Host } from "./testbed/host.ts";
import { RECOVERY_TIMEOUT_MS, type Testbed, type TestbedOptions, waitFor } from "./testbed/testbed.ts";

/** Longer than any timeout after which pgraft replaces or fences a primary. */
const OUTLAST_TIMEOUTS_MS = 16_000;
const FAULT_TIMEOUT_MS = 45_000;
const REPORT_TIMEOUT_MS = 60_000;
const ROWS = 6;

/** How to reproduce an incident. */
export interface Replay extends TestbedOptions {
  /** Prepares the healthy cluster, before the clients start. Its restarts and clones are not counted. */
  setUp?(testbed: Testbed): Promise<unknown>;
  /**
   * Injects and verifies the fault, checks the expected outcome, and removes the fault. Afterwards the cluster must
   * become healthy, and is judged by the criteria that apply to every incident.
   */
  run(scene: Scene): Promise<unknown>;
}

/** Replays by incident ID. */
export type Replays = Readonly<Record<string, Replay>>;

/** The replay is defective, so its result says nothing about pgraft. */
export class FaultNotInjectedError extends Error {
  override readonly name = "FaultNotInjectedError";
}

/** A replay in progress. `primary`, `standby` and `otherStandby` are the roles at its start. */
export class Scene {
  isFaultVerified = false;
  wasOperatorNeeded = false;

  constructor(readonly testbed: Testbed, readonly observer: Observer, readonly primary: Host) {}

  get standbys(): Host[] {
    return [...this.testbed.nodes].filter((host) => host !== this.primary);
  }

  get standby(): Host {
    return present(this.standbys[0], "a standby");
  }

  get otherStandby(): Host {
    return present(this.standbys[1], "a second standby");
  }

  /** Waits for evidence that the fault took effect. Every replay must call this. */
  async verifyFault(what: string, check: () => unknown, timeoutMs = FAULT_TIMEOUT_MS): Promise<void> {
    await waitFor(what, check, timeoutMs).catch((cause) => {
      throw new FaultNotInjectedError(`The fault did not take effect: ${what}`, { cause });
    });
    this.isFaultVerified = true;
    note(`Fault verified: ${what}`);
  }

  /** Leaves the fault in place, by default for long enough that pgraft's timeouts expire. */
  hold(durationMs = OUTLAST_TIMEOUTS_MS): Promise<void> {
    return sleep(durationMs);
  }

  /** Waits until a new session can log in through a router, and new writes are acknowledged. */
  async expectWrites(): Promise<void> {
    await waitFor("a new session reaches the primary", async () => {
      using session = await connectToWritable(this.observer.routers);
      return await session?.query(`select from ${LEDGER_TABLE} limit 1`);
    });
    await this.observer.ledger.untilAcknowledged(ROWS, RECOVERY_TIMEOUT_MS);
    note("Writes succeed");
  }

  /** Waits until a new session can log in through the router of each of these hosts. */
  async expectLogins(hosts: Iterable<Host>): Promise<void> {
    for (const host of hosts) {
      await waitFor(`a new session reaches the primary through ${host.name}`, async () => {
        using session = await connectToWritable([host.router]);
        return session !== null;
      });
    }
  }

  /** Waits until another node is the primary and accepts writes, and returns it. */
  async expectNewPrimary(former = this.primary): Promise<Host> {
    await waitFor(`${former.name} is replaced`, async () => await this.testbed.primary() !== former);
    await this.expectWrites();
    return await this.testbed.primary();
  }

  /** Waits until a node's status has a finding that matches all patterns, in the form "CODE NODE: TEXT COMMAND". */
  async expectFinding(...patterns: readonly RegExp[]): Promise<SymptomJson> {
    const finding = await waitFor(`the status reports ${patterns.join(" and ")}`, async () => {
      const statuses = await Promise.all([...this.testbed.nodes].map((host) => host.status()));
      const findings = statuses.flatMap((status) => status?.findings ?? []).flatMap((
        one,
      ) => [one, ...one.consequences]);
      return findings.find((one) => patterns.every((pattern) => pattern.test(describeFinding(one))));
    }, REPORT_TIMEOUT_MS);
    note(`Reported: ${describeFinding(finding)}`);
    return finding;
  }

  /** Waits until the status names the cause and a fix, and applies that fix. The incident then counts as handled. */
  async handle(cause: RegExp, advice: RegExp, applyFix: (finding: SymptomJson) => Promise<unknown>): Promise<void> {
    this.wasOperatorNeeded = true;
    await applyFix(await this.expectFinding(cause, advice));
  }
}

export function describeFinding({ code, member, text, command }: SymptomJson): string {
  return `${code} ${member ?? "cluster"}: ${text} ${command}`;
}
