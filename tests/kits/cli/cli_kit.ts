import { type Clock, systemClock } from "../../../base/mod.ts";
import { type Io, main } from "../../../cli/mod.ts";
import { jsonSchemaOf } from "../../../server/platform/http/openapi.ts";
import { freePort } from "../base/ports.ts";
import { routeOfRequest, withRequiredFields } from "../server/api/sample_kit.ts";

/** The fake environment of a command under test. */
export interface FakeIoOptions {
  readonly env?: Readonly<Record<string, string>>;
  readonly input?: string | Uint8Array;
  /** Files by path. */
  readonly files?: Readonly<Record<string, string | Uint8Array>>;
  readonly isTerminal?: boolean;
  /** The user's answer to a prompt. If absent, stdin is not a terminal. */
  readonly typed?: string;
  readonly color?: boolean;
  readonly clock?: Clock;
  /** Called with all output so far after each write; `interrupt` is Ctrl-C. */
  readonly onOut?: (out: string, interrupt: () => void) => void;
  /** Called when the command installs its Ctrl-C handler. */
  readonly onListen?: (interrupt: () => void) => void;
}

/** The exit code and the output of a command. */
export interface CliResult {
  readonly code: number;
  readonly out: string;
  readonly err: string;
  /** The output byte for byte. */
  readonly bytes: Uint8Array;
}

function bytesOf(data: string | Uint8Array): Uint8Array {
  return typeof data === "string" ? new TextEncoder().encode(data) : data;
}

/** Runs a command line in this process. */
export async function runMain(args: readonly string[], world: FakeIoOptions = {}): Promise<CliResult> {
  const written: number[] = [];
  const textOut = (): string => new TextDecoder().decode(new Uint8Array(written));
  let err = "";
  let interrupt = (): void => {};
  const io: Io = {
    out: (data) => {
      for (const byte of bytesOf(data)) written.push(byte);
      world.onOut?.(textOut(), () => interrupt());
      return Promise.resolve();
    },
    err: (text) => {
      err += text;
      return Promise.resolve();
    },
    readInput: () => Promise.resolve(bytesOf(world.input ?? "")),
    readFile: (path) => {
      const file = world.files?.[path];
      return file === undefined
        ? Promise.reject(new Deno.errors.NotFound("No such file"))
        : Promise.resolve(bytesOf(file));
    },
    env: world.env ?? {},
    inIsTerminal: world.typed !== undefined,
    readLine: () => Promise.resolve(world.typed ?? null),
    outIsTerminal: world.isTerminal ?? false,
    color: world.color ?? false,
    onInterrupt: (run) => {
      interrupt = run;
      world.onListen?.(run);
      return () => {};
    },
    isRoot: false,
    now: () => new Date(0),
    clock: world.clock ?? systemClock(),
  };
  const code = await main(args, io);
  return { code, out: textOut(), err, bytes: new Uint8Array(written) };
}

/** A clock that advances only with each request, so that the number of attempts does not depend on the machine. */
export function clockOfRequests(countRequests: () => number, msPerRequest: number): Clock {
  return { ...systemClock(), nowMs: () => countRequests() * msPerRequest };
}

/** Masks what differs in each run, so that output fits a snapshot: ports, change IDs and the elapsed time. */
export function maskVolatile(output: string): string {
  return output
    .replaceAll(/127\.0\.0\.1:\d+/g, "127.0.0.1:PORT")
    .replaceAll(/(ctl raft change) [\w-]+/g, "$1 ID")
    .replace(/pgraft: Waited .*\n/, "");
}

/** A request that the fake node received. */
export interface RecordedRequest {
  readonly method: string;
  /** Includes the query string. */
  readonly path: string;
  readonly headers: Headers;
  /** The JSON body, null where there was none. */
  readonly body: unknown;
}

/** Returns the fake node's response to a request. */
export type FakeResponder = (seen: RecordedRequest, count: number) => Response | Promise<Response>;

/** A fake of the API in docs/reference/http-api.md. The test chooses the responses. */
export interface FakeNode extends AsyncDisposable {
  /** `host:port`. */
  readonly api: string;
  readonly seen: readonly RecordedRequest[];
}

/** Fills in the required fields that a test left out of a successful JSON response. */
async function completed({ method, path }: RecordedRequest, response: Response): Promise<Response> {
  const [spec] = Object.values(routeOfRequest(method, path)?.answers ?? {});
  const isJson = response.headers.get("content-type") === "application/json";
  if (!response.ok || !isJson || !spec?.schema) return response;
  const body = withRequiredFields(jsonSchemaOf(spec.schema), await response.json());
  return Response.json(body, { status: response.status, headers: response.headers });
}

/** Starts a fake of a node's API. */
export function startFakeNode(answer: FakeResponder): FakeNode {
  const seen: RecordedRequest[] = [];
  const port = freePort();
  const stop = new AbortController();
  const server = Deno.serve(
    { hostname: "127.0.0.1", port, signal: stop.signal, onListen: () => {} },
    async (request) => {
      const url = new URL(request.url);
      const text = await request.text();
      const one = {
        method: request.method,
        path: url.pathname + url.search,
        headers: request.headers,
        body: text === "" ? null : JSON.parse(text),
      };
      seen.push(one);
      return await completed(one, await answer(one, seen.length));
    },
  );
  return {
    api: `127.0.0.1:${port}`,
    seen,
    [Symbol.asyncDispose]: async () => {
      stop.abort();
      await server.finished;
    },
  };
}

/** Creates an error response in the API's format. */
export function fakeProblem(status: number, code: string, more: Readonly<Record<string, unknown>> = {}): Response {
  return Response.json(
    { type: "about:blank", title: "Title", status, code, detail: `Detail of ${code}`, request_id: "c0ffee", ...more },
    { status, headers: { "content-type": "application/problem+json" } },
  );
}
