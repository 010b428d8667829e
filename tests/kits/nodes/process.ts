import { userVariable } from "./user.ts";

/** Options for {@linkcode startProcess}. */
export interface ProcessOptions {
  /** The name used in error messages. */
  readonly name: string;
  /** The program. */
  readonly command: string;
  readonly args: readonly string[];
  /**
   * Variables added to the inherited environment.
   *
   * @default {{}}
   */
  readonly env?: Readonly<Record<string, string>>;
  /**
   * The working directory.
   *
   * @default {the working directory of this process}
   */
  readonly directory?: string;
  /**
   * The size of the output tail to keep.
   *
   * @default {65536}
   */
  readonly outputBytes?: number;
}

/** A process that is killed at the end of its scope. */
export interface ManagedProcess extends AsyncDisposable {
  /** The name used in error messages. */
  readonly name: string;
  readonly pid: number;
  /** Resolves when the process has exited and all its output is read. */
  readonly ended: Promise<Deno.CommandStatus>;
  /** Returns the exit status, or null while the process is running or frozen. */
  status(): Deno.CommandStatus | null;
  /** Sends a signal, unless the process has exited. */
  signal(signal: Deno.Signal): void;
  /** Returns the tail of stdout and stderr, combined. */
  output(): string;
  /** Kills the process and waits for its exit. */
  kill(): Promise<Deno.CommandStatus>;
}

const DEFAULT_OUTPUT_BYTES = 65_536;

/**
 * Starts a process and keeps the tail of its output.
 *
 * @param options The command and its environment.
 * @throws {Deno.errors.NotFound} When there is no such program.
 */
export function startProcess(options: ProcessOptions): ManagedProcess {
  const { name, command, args, env = {}, directory = Deno.cwd(), outputBytes = DEFAULT_OUTPUT_BYTES } = options;
  const child = new Deno.Command(command, {
    args: [...args],
    env: { ...userVariable(), ...env },
    cwd: directory,
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  let output = "";
  async function drain(stream: ReadableStream<BufferSource>): Promise<void> {
    for await (const text of stream.pipeThrough(new TextDecoderStream())) output = (output + text).slice(-outputBytes);
  }
  let status: Deno.CommandStatus | null = null;

  async function end(): Promise<Deno.CommandStatus> {
    const [ended] = await Promise.all([
      child.status.then((value) => status = value),
      drain(child.stdout),
      drain(child.stderr),
    ]);
    return ended;
  }

  function signal(one: Deno.Signal): void {
    if (status !== null) return;
    try {
      child.kill(one);
    } catch (error) {
      // The process has exited, but its status has not arrived yet.
      if (error instanceof TypeError || error instanceof Deno.errors.NotFound) {
        return;
      }
      throw error;
    }
  }

  const ended = end();
  const kill = (): Promise<Deno.CommandStatus> => {
    signal("SIGKILL");
    return ended;
  };
  return {
    name,
    pid: child.pid,
    ended,
    status: () => status,
    signal,
    output: () => output,
    kill,
    [Symbol.asyncDispose]: async () => {
      await kill();
    },
  };
}
