import {
  type Clock,
  followText,
  killGroup,
  messageOf,
  removeIfThere,
  systemClock,
  withDeadline,
  withNormalPriority,
  withTimeout,
} from "../../base/mod.ts";
import { type Bytes, type ObjectStore, TargetAway } from "../../pg/archive/mod.ts";
import { readTransfer, slowestTransferMs } from "./directory_target.ts";

/** "The key is taken" for put, and "no such key" otherwise. Shells, signals, curl, rsync and ssh use other codes. */
const DECLINED = 199;
/** The time for the transfer is added to this. */
const TIMEOUT_MS = 60_000;
const LARGEST_OBJECT_BYTES = 20 * 1024 * 1024;
const STDERR_TIMEOUT_MS = 5000;
const EXIT_TIMEOUT_MS = 5000;
const MAX_STDERR_CHARACTERS = 300;
/** Makes a file the standard input. A pipe would look complete to the program if pgraft died half way. */
const WITH_INPUT = 'exec <"$1" && rm -f -- "$1" && shift && exec "$@"';

interface Target {
  readonly program: string;
  readonly signal: AbortSignal;
  readonly clock: Clock;
}

interface Call {
  readonly verb: "put" | "get" | "list" | "delete";
  readonly key: string;
  readonly input?: Uint8Array;
}

function errorOf({ program }: Target, verb: Call["verb"], why: string, advice: string): Error {
  return new Error(`The program ${program} failed to ${verb} (${why}): ${advice}`);
}

async function runToEnd(
  target: Target,
  { verb, key }: Call,
  inputFile: string | null,
  deadline: AbortSignal,
): Promise<Bytes | null> {
  deadline.throwIfAborted();
  const { program, args } = withNormalPriority("/bin/sh", [
    "-c",
    ...(inputFile === null ? ['exec "$@"', "sh"] : [WITH_INPUT, "sh", inputFile]),
    target.program,
    verb,
    key,
  ]);
  const hasOutput = verb === "get" || verb === "list";
  const child = new Deno.Command(program, {
    args: [...args],
    cwd: "/",
    detached: true,
    stdin: "null",
    stdout: hasOutput ? "piped" : "null",
    stderr: "piped",
  }).spawn();
  await using stderr = followText(child.stderr, (text) => text.slice(-MAX_STDERR_CHARACTERS));
  const ended = Promise.all([
    hasOutput
      ? readTransfer(child.stdout, deadline).then((bytes) => {
        if (bytes === null) throw new Error("it prints too much");
        return bytes;
      })
      : new Uint8Array(),
    child.status,
  ]);
  const late = Promise.withResolvers<never>();
  deadline.addEventListener("abort", late.reject);
  const [output, { code }] = await Promise.race([ended, late.promise]).catch(async (error) => {
    killGroup(child);
    // A process on a hung mount may outlive SIGKILL.
    await withTimeout(child.status, { clock: target.clock, timeoutMs: EXIT_TIMEOUT_MS });
    throw deadline.aborted ? new Error("it does not end in time") : error;
  });
  if (code === 0) return output;
  if (code === DECLINED && verb !== "list") return null;
  const tail = await stderr.text({ ...target, timeoutMs: STDERR_TIMEOUT_MS });
  const said = tail.slice(tail.lastIndexOf("\n") + 1).replace(/\p{Cc}/gu, " ");
  throw new Error(`exit code ${code}${said === "" ? "" : `, "${said}"`}`);
}

/** Returns the program's output, or null if it declines. */
async function run(target: Target, call: Call): Promise<Bytes | null> {
  const { clock, signal } = target;
  const { verb, input } = call;
  const sizeBytes = verb === "get" ? LARGEST_OBJECT_BYTES : input?.length ?? 0;
  let file: string | null = null;
  let advice = "set TMPDIR to a writable directory with room";
  try {
    if (input) {
      file = await Deno.makeTempFile({ prefix: "pgraft-put-" });
      await Deno.writeFile(file, input);
    }
    advice = "run it by hand as pgraft's user, and mend it or its storage";
    return await withDeadline(
      clock,
      TIMEOUT_MS + slowestTransferMs(sizeBytes),
      signal,
      (deadline) => runToEnd(target, call, file, deadline),
    );
  } catch (error) {
    signal.throwIfAborted();
    // The rest names the temporary file, and would make each failure look new.
    const failure = errorOf(target, verb, messageOf(error).replace(/ \(os error.*/s, ""), advice);
    // A shell has these codes for a program that it can't run. Of other failures it is not known whether they last.
    throw /^exit code 12[67]\b/.test(messageOf(error)) ? failure : new TargetAway(failure.message);
  } finally {
    if (file !== null) await removeIfThere(file);
  }
}

/**
 * Keeps objects with a program of the user. `docs/examples/backup-target.sh` states the contract.
 *
 * @param program An absolute path.
 * @param signal Ends all calls, and kills their processes.
 */
export function createProgramStore(program: string, signal: AbortSignal, clock: Clock = systemClock()): ObjectStore {
  const target = { program, signal, clock };
  return {
    create: async (key, input) => await run(target, { verb: "put", key, input }) ? "created" : "exists",
    read: (key) => run(target, { verb: "get", key }),
    async list(folder): Promise<string[]> {
      const output = await run(target, { verb: "list", key: folder });
      const names = new TextDecoder().decode(output ?? undefined).split(/\r?\n/).filter((line) =>
        line !== "" && !line.endsWith("/")
      );
      // Skipping such lines would make a full archive look empty.
      if (names.some((name) => /[\s/]/.test(name))) {
        throw errorOf(target, "list", "a line is not a name", "print one name on each line, without its folder");
      }
      return [...new Set(names)].sort();
    },
    async remove(key): Promise<void> {
      await run(target, { verb: "delete", key });
    },
  };
}
