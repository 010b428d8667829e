import { type Clock, messageOf, withNormalPriority } from "../../base/mod.ts";
import type { InstanceLog } from "../../pg/instance/mod.ts";
import type {
  AgentReport,
  ClientVisibleRole,
  RoleChange,
} from "../../pg/policy/mod.ts";

/** How much of the command's stderr is kept. */
const MAX_STDERR_BYTES = 4096;
/** How long a stop waits for a command before it is killed. */
const STOP_TIMEOUT_MS = 5000;
/** How long a killed command's output is waited for. */
const STDERR_TIMEOUT_MS = 200;

/** Options of {@linkcode createRoleHook}. */
interface RoleHookOptions {
  /** The program; null for none. */
  readonly command: string | null;
  readonly timeoutMs: number;
  /** Environment variables besides those for the roles. */
  readonly env: Readonly<Record<string, string>>;
  readonly clock: Clock;
  readonly wallMs: () => number;
  readonly log: InstanceLog;
}

/** Runs a command in the background when this node's role changes. Nothing waits for the command. */
export interface RoleHook {
  /** Receives the local agent's report. */
  observe(report: AgentReport): void;
  /** The state of the latest run; null before the first. */
  last(): RoleChange | null;
  /** Stops the hook. If PostgreSQL has stopped too, the command first runs for the role `none`. */
  stop(isStopped: boolean): Promise<void>;
}

interface RoleTransition {
  readonly role: ClientVisibleRole;
  readonly former: ClientVisibleRole | null;
  readonly epoch: number;
  readonly timeline: number;
}

/**
 * Creates the role change hook. One command runs at a time. Of the changes during a run, only the last counts.
 *
 * @param options The command and the clock.
 * @returns The hook.
 */
export function createRoleHook(options: RoleHookOptions): RoleHook {
  const { command } = options;
  const state: {
    role: ClientVisibleRole | null;
    told: ClientVisibleRole | null;
    next: RoleTransition | null;
    last: RoleChange | null;
    running: Promise<void> | null;
  } = { role: null, told: null, next: null, last: null, running: null };
  const killing = new AbortController();

  async function work(program: string): Promise<void> {
    for (let request = state.next; request !== null; request = state.next) {
      state.next = null;
      if (killing.signal.aborted || request.role === state.told) continue;
      const former = state.told;
      state.told = request.role;
      await run({ ...options, command: program }, { ...request, former }, {
        signal: killing.signal,
        onNews: (change) => {
          state.last = change;
        },
      });
    }
  }

  function request(
    role: ClientVisibleRole,
    epoch: number,
    timeline: number,
  ): void {
    if (command === null || role === state.role) return;
    state.role = role;
    state.next = { role, former: null, epoch, timeline };
    state.running ??= work(command).finally(() => {
      state.running = null;
    });
  }

  return {
    observe(report): void {
      const role = roleOf(report, state.role);
      const epoch = report.primary?.epoch ?? report.following?.epoch ?? 0;
      if (role !== null) request(role, epoch, report.timeline);
    },
    last: () => state.last,
    async stop(isStopped): Promise<void> {
      if (isStopped) request("none", 0, 0);
      const timer = options.clock.after(
        STOP_TIMEOUT_MS,
        () => killing.abort(),
      );
      if (!isStopped) killing.abort();
      await state.running;
      timer.cancel();
      killing.abort();
    },
  };
}

/** The role as clients see it. A new primary keeps its former role until it opens; a primary that closed has none. */
function roleOf(
  report: AgentReport,
  former: ClientVisibleRole | null,
): ClientVisibleRole | null {
  if (report.role !== "primary") return report.role;
  if (report.primary?.open) return "primary";
  return former === "primary" ? "none" : former;
}

interface HookRun {
  readonly signal: AbortSignal;
  readonly onNews: (change: RoleChange) => void;
}

async function run(
  options: RoleHookOptions & { readonly command: string },
  request: RoleTransition,
  { signal, onNews }: HookRun,
): Promise<void> {
  const { clock, log, command } = options;
  const begunMs = clock.nowMs();
  const begun = { role: request.role, atMs: options.wallMs() };
  onNews({ ...begun, state: "running", exitCode: null, tookMs: 0, said: "" });
  const end = await spawnAndWait(options, request, signal);
  const change: RoleChange = {
    ...begun,
    ...end,
    tookMs: Math.round(clock.nowMs() - begunMs),
  };
  onNews(change);
  const { state, exitCode, tookMs, said } = change;
  const isGood = state === "done" && exitCode === 0;
  log(
    isGood ? "info" : "warning",
    isGood
      ? `on_role_change for ${request.role} is done`
      : `on_role_change (${command}) for ${request.role} ${
        describeHookFailure(change)
      }`,
    { tookMs, ...(said === "" ? {} : { said }) },
  );
}

/** Describes how a run of the hook failed. */
export function describeHookFailure(
  { state, exitCode, said }: RoleChange,
): string {
  switch (state) {
    case "timed_out":
      return "did not end in time and was killed: see on_role_change_timeout";
    case "not_started":
      return `could not be run: ${said}`;
    default:
      return `ended with ${exitCode ?? "a signal"}`;
  }
}

type HookResult = Pick<RoleChange, "state" | "exitCode" | "said">;

async function spawnAndWait(
  { command, env, timeoutMs, clock }: RoleHookOptions & {
    readonly command: string;
  },
  { role, former, epoch, timeline }: RoleTransition,
  signal: AbortSignal,
): Promise<HookResult> {
  let child: Deno.ChildProcess;
  try {
    const { program, args } = withNormalPriority(command, [role]);
    child = new Deno.Command(program, {
      args: [...args],
      cwd: "/",
      env: {
        ...env,
        PGRAFT_ROLE: role,
        PGRAFT_FORMER_ROLE: former ?? "",
        PGRAFT_EPOCH: String(epoch),
        PGRAFT_TIMELINE: String(timeline),
      },
      stdin: "null",
      stdout: "null",
      stderr: "piped",
      // A separate process group, so that its children can be killed too.
      detached: true,
    }).spawn();
  } catch (error) {
    return { state: "not_started", exitCode: null, said: messageOf(error) };
  }
  let isLate = false;
  const kill = (): void => {
    try {
      Deno.kill(-child.pid, "SIGKILL");
    } catch {
      // The process has already exited.
    }
  };
  const timer = clock.after(timeoutMs, () => {
    isLate = true;
    kill();
  });
  signal.addEventListener("abort", kill);
  if (signal.aborted) kill();
  const said = collect(child.stderr, clock);
  const { code, signal: killedBy } = await child.status;
  timer.cancel();
  signal.removeEventListener("abort", kill);
  return {
    state: isLate ? "timed_out" : "done",
    exitCode: killedBy === null ? code : null,
    said: await said.end(),
  };
}

/** Collects the start of the output. A child of the command may keep the pipe open forever. */
function collect(
  stream: ReadableStream<Uint8Array>,
  clock: Clock,
): { end(): Promise<string> } {
  const reader = stream.getReader();
  const decoder = new TextDecoder();
  let text = "";
  const reading = (async () => {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      text = (text + decoder.decode(value, { stream: true }))
        .slice(0, MAX_STDERR_BYTES);
    }
  })().catch(() => {});
  return {
    async end(): Promise<string> {
      const timer = clock.after(
        STDERR_TIMEOUT_MS,
        () => reader.cancel().catch(() => {}),
      );
      await reading;
      timer.cancel();
      return text.trim();
    },
  };
}
