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
  const { name, command, args, env = {}, directory } = options;
  const child = new Deno.Command(command, {
    args: [...args],
    env: { ...userVariable(), ...env },
    ...(directory === undefined ? {} : { cwd: directory }),
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  const tail = createTail(options.outputBytes ?? DEFAULT_OUTPUT_BYTES);
  let status: Deno.CommandStatus | null = null;

  async function end(): Promise<Deno.CommandStatus> {
    const [ended] = await Promise.all([
      child.status.then((value) => status = value),
      drain(child.stdout, tail),
      drain(child.stderr, tail),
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
    output: tail.text,
    kill,
    [Symbol.asyncDispose]: async () => {
      await kill();
    },
  };
}

/** The last bytes of a stream. */
interface Tail {
  add(chunk: Uint8Array): void;
  text(): string;
}

function createTail(limitBytes: number): Tail {
  const chunks: Uint8Array[] = [];
  let sizeBytes = 0;
  let droppedBytes = 0;
  return {
    add: (chunk) => {
      chunks.push(chunk);
      sizeBytes += chunk.length;
      while (sizeBytes > limitBytes) {
        const first = chunks.shift() ?? new Uint8Array();
        const cut = Math.min(first.length, sizeBytes - limitBytes);
        if (cut < first.length) chunks.unshift(first.subarray(cut));
        sizeBytes -= cut;
        droppedBytes += cut;
      }
    },
    text: () => {
      const decoder = new TextDecoder();
      const text = chunks.map((chunk) => decoder.decode(chunk, { stream: true })).join("") + decoder.decode();
      return droppedBytes === 0 ? text : `(${droppedBytes} bytes before it are not kept)\n${text}`;
    },
  };
}

async function drain(stream: ReadableStream<Uint8Array>, tail: Tail): Promise<void> {
  for await (const chunk of stream) tail.add(chunk);
}
