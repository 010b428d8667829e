/**
 * The `on_role_change` hook: an operator's program that is run when this node's role changes, for example to update
 * DNS. Its result is reported, but never affects a failover.
 *
 * @module
 */
import { followText, inNewSession, killGroup, messageOf, Scope, withTimeout } from "../../base/mod.ts";
import type { InstanceLog } from "../../pg/instance/mod.ts";
import type { AgentReport, ClientVisibleRole, RoleChange } from "../../pg/policy/mod.ts";
import type { LocalNode } from "../platform/local_node.ts";

/** How much of the command's stderr is kept. */
const MAX_STDERR_BYTES = 4096;
/** How long a stop waits for a command before it is killed. */
const STOP_TIMEOUT_MS = 5000;
/** How long a killed command's output is waited for. */
const STDERR_TIMEOUT_MS = 200;

interface RoleTransition {
  readonly role: ClientVisibleRole;
  /** The current primary's epoch; 0 if this node neither is nor follows a primary. */
  readonly epoch: number;
  readonly timeline: number;
}

/**
 * Runs `on_role_change` in the background, so nothing waits for it. One command runs at a time. Of the changes during a
 * run, only the last counts:
 *
 * ```text
 * role:  standby    none   primary
 * runs:  [standby ................][primary ...]      ("none" is skipped)
 * ```
 */
export class RoleHook implements AsyncDisposable {
  /** The state of the latest run; null before the first. Only this class writes it. */
  last: RoleChange | null = null;
  readonly #scope = new Scope();
  /** The role that was last requested. */
  #role: ClientVisibleRole | null = null;
  /** The transition that waits for the running command. A later one replaces it. */
  #next: RoleTransition | null = null;
  /** Settles when no transition is left; null while idle. */
  #running: Promise<void> | null = null;

  constructor(private readonly node: LocalNode, private readonly log: InstanceLog) {}

  /** Receives the local agent's report. */
  observe(report: AgentReport): void {
    const role = roleOf(report, this.#role);
    const epoch = report.primary?.epoch ?? report.following?.epoch ?? 0;
    if (role !== null) this.#request({ role, epoch, timeline: report.timeline });
  }

  /** Runs the command for the role `none`, and waits a while for it. */
  async serverStopped(): Promise<void> {
    this.#request({ role: "none", epoch: 0, timeline: 0 });
    if (this.#running) await withTimeout(this.#running, { clock: this.node.clock, timeoutMs: STOP_TIMEOUT_MS });
  }

  /** Kills a running command. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.#scope.close();
  }

  #request(transition: RoleTransition): void {
    const command = this.node.config.postgresql.onRoleChange;
    if (command === null || transition.role === this.#role) return;
    this.#role = transition.role;
    this.#next = transition;
    // A running drain loop picks up the transition.
    if (this.#running) return;
    this.#scope.spawn(() => {
      this.#running = this.#drain(command).finally(() => {
        this.#running = null;
      });
      return this.#running;
    });
  }

  /** Runs the command until no transition is waiting. */
  async #drain(command: string): Promise<void> {
    const { clock } = this.node;
    while (this.#next !== null) {
      const transition = this.#next;
      this.#next = null;
      const { role } = transition;
      // PGRAFT_FORMER_ROLE is empty in the first run.
      const former = this.last?.role ?? "";
      if (this.#scope.signal.aborted) continue;
      // The role may have changed and changed back during the previous run.
      if (role === former) continue;

      const startedAtMs = clock.nowMs();
      const started: RoleChange = { role, atMs: Date.now(), state: "running", exitCode: null, tookMs: 0, said: "" };
      this.last = started;
      const outcome = await this.#spawn(command, transition, former);
      this.last = { ...started, ...outcome, tookMs: Math.round(clock.nowMs() - startedAtMs) };
      this.#logResult(command, this.last);
    }
  }

  #logResult(command: string, change: RoleChange): void {
    const { role, state, exitCode, tookMs, said } = change;
    const fields = { role, duration_ms: tookMs, stderr: said || undefined };
    if (state === "done" && exitCode === 0) {
      this.log("info", "role_hook_completed", "on_role_change command completed", fields);
    } else {
      this.log("warning", "role_hook_failed", "on_role_change command failed", {
        ...fields,
        command,
        reason: describeHookFailure(change),
      });
    }
  }

  /**
   * Runs the command once, in its own process group, so that a timeout also kills its children. In the result, `said`
   * is the start of its stderr, or the reason why it could not be started.
   */
  async #spawn(
    command: string,
    { role, epoch, timeline }: RoleTransition,
    former: string,
  ): Promise<Pick<RoleChange, "state" | "exitCode" | "said">> {
    const { id, name, clusterName, clock, config } = this.node;
    let child: Deno.ChildProcess;
    try {
      const { program, args } = inNewSession(command, [role], { keepsCapabilities: true });
      child = new Deno.Command(program, {
        args: [...args],
        cwd: "/",
        env: {
          PGRAFT_NODE_ID: String(id),
          PGRAFT_NODE_NAME: name,
          PGRAFT_CLUSTER: clusterName,
          PGRAFT_ROLE: role,
          PGRAFT_FORMER_ROLE: former,
          PGRAFT_EPOCH: String(epoch),
          PGRAFT_TIMELINE: String(timeline),
        },
        stdin: "null",
        stdout: "null",
        stderr: "piped",
      }).spawn();
    } catch (error) {
      return { state: "not_started", exitCode: null, said: messageOf(error) };
    }
    await using stderr = followText(child.stderr, (text) => text.slice(0, MAX_STDERR_BYTES));
    const { signal } = this.#scope;
    const ended = await withTimeout(child.status, {
      clock,
      signal,
      timeoutMs: config.postgresql.onRoleChangeTimeoutMs,
    });
    // A command that is killed because the node shuts down has not timed out.
    const state = ended || signal.aborted ? "done" : "timed_out";
    if (!ended) killGroup(child);
    const status = await child.status;
    return {
      state,
      exitCode: status.signal === null ? status.code : null,
      said: await stderr.text({ clock, timeoutMs: STDERR_TIMEOUT_MS }),
    };
  }
}

/**
 * Returns the role as clients see it. A promoted node keeps its former role until it accepts clients, and a primary
 * that stops accepting them has the role `none`. Null means that there is no role to announce yet.
 */
function roleOf(report: AgentReport, former: ClientVisibleRole | null): ClientVisibleRole | null {
  if (report.role !== "primary") return report.role;
  if (report.primary?.open) return "primary";
  return former === "primary" ? "none" : former;
}

/** Describes how a run of the hook failed. */
export function describeHookFailure({ state, exitCode, said }: RoleChange): string {
  switch (state) {
    case "timed_out":
      return "timed out and was terminated: see on_role_change_timeout";
    case "not_started":
      return `could not be run: ${said}`;
    default:
      return `exited with ${exitCode === null ? "a signal" : `code ${exitCode}`}`;
  }
}
