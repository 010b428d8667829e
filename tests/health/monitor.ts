/**
 * Reads every node's status and every router's probe, as a monitoring system would. It opens no session, so it cannot
 * be what makes a router notice a fault.
 *
 * @module
 */
import { pause, Scope, systemClock } from "../../base/mod.ts";
import { verdictOf } from "../../cli/ctl/observe/status.ts";
import type { SymptomJson } from "../../server/status/finding_schemas.ts";
import { note } from "../incidents/observer.ts";
import type { Host } from "../incidents/testbed/host.ts";
import type { Router } from "../incidents/testbed/router.ts";
import { saysHealthy } from "../incidents/verdict.ts";
import type { Deployment } from "./deployment.ts";

const INTERVAL_MS = 1000;

/** What a node said. A node that does not respond gives no sample. */
export interface NodeSample {
  /** When the request was sent. */
  readonly atMs: number;
  readonly node: string;
  readonly hasQuorum: boolean;
  readonly isHealthy: boolean;
  /** The findings, and those that are grouped below them as consequences. */
  readonly findings: readonly SymptomJson[];
}

export interface ProbeSample {
  /** When the request was sent. */
  readonly atMs: number;
  readonly router: string;
  readonly isReady: boolean;
}

export interface MonitorOptions {
  /** Receives each change. By default it is printed. */
  readonly report?: (text: string) => void;
  readonly statusIntervalMs?: number;
}

/** Samples once a second by default, until it is disposed of. */
export class Monitor implements AsyncDisposable {
  readonly statuses: NodeSample[] = [];
  readonly probes: ProbeSample[] = [];
  readonly #scope = new Scope();
  readonly #lastSummaries = new Map<string, string>();
  readonly #report: (text: string) => void;

  constructor(deployment: Deployment, { report = note, statusIntervalMs = INTERVAL_MS }: MonitorOptions = {}) {
    this.#report = report;
    this.#repeat(statusIntervalMs, () => deployment.testbed.nodes, (node) => this.#sampleStatus(node));
    this.#repeat(INTERVAL_MS, () => deployment.routers, (router) => this.#sampleProbe(router));
  }

  /** No request waits for another, or one slow node would thin out all samples. */
  #repeat<T>(intervalMs: number, subjects: () => Iterable<T>, sample: (subject: T) => Promise<void>): void {
    this.#scope.spawn(async (signal) => {
      while (!signal.aborted) {
        for (const subject of subjects()) this.#scope.spawn(() => sample(subject));
        await pause(systemClock(), intervalMs, signal);
      }
    });
  }

  async #sampleStatus(host: Host): Promise<void> {
    const atMs = performance.now();
    const status = await host.status();
    if (status === null) return this.#reportChange(host.name, "no response");

    const findings = status.findings.flatMap((finding) => [finding, ...finding.consequences]);
    const isHealthy = saysHealthy(status);
    this.statuses.push({ atMs, node: host.name, hasQuorum: status.has_quorum, isHealthy, findings });
    const codes = findings.map(({ code, member, subject }) => `${code} ${member ?? subject ?? "cluster"}`);
    this.#reportChange(host.name, `${verdictOf(status)}, leader ${status.leader_id} [${codes.join(", ")}]`);
  }

  async #sampleProbe(router: Router): Promise<void> {
    const atMs = performance.now();
    const isReady = await router.isReady();
    this.probes.push({ atMs, router: router.name, isReady });
    this.#reportChange(`the probe of ${router.name}`, isReady ? "passes" : "fails");
  }

  #reportChange(subject: string, summary: string): void {
    if (this.#lastSummaries.get(subject) !== summary) this.#report(`  ${subject}: ${summary}`);
    this.#lastSummaries.set(subject, summary);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }
}
