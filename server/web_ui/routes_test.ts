/**
 * Tests the HTTP routes on which the web UI relies. `withNode()` starts a cluster of one node without PostgreSQL, whose
 * API is at the address `api`. `ask()` sends it a request, by default with the admin token.
 *
 * @module
 */
import { assertEquals, assertMatch, assertStringIncludes, assertThrows } from "@std/assert";
import * as v from "valibot";
import { present } from "../../base/mod.ts";
import { type ApiTestNode, type ApiTestResponse, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { MAX_OVERVIEW_STREAMS, OverviewStreams } from "../health/service/overview_streams.ts";
import { AUDIT_RESPONSE } from "../health/schemas.ts";
import { Problem } from "../platform/http/problem.ts";
import { EventJournal } from "../platform/observe/event_journal.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const ACCEPTS_HTML = { accept: "text/html,*/*" };
/** Only browsers send the second header. */
const BROWSER = { ...ACCEPTS_HTML, "upgrade-insecure-requests": "1" };
const WRONG_TOKEN = { authorization: "Bearer no" };

function get({ ask }: ApiTestNode, path: string, headers: Record<string, string> = {}): Promise<ApiTestResponse> {
  return ask("GET", path, undefined, headers);
}

Deno.test("GET / serves a browser the web UI, which lists the members' addresses", () =>
  withNode(async (node) => {
    const page = await get(node, "/", BROWSER);

    assertEquals(page.status, 200);
    assertStringIncludes(String(page.body.text), `content="http://${node.api}"`);
  }));

Deno.test("the web UI's Content-Security-Policy allows only the cluster's members", () =>
  withNode(async (node) => {
    const page = await get(node, "/", BROWSER);

    const policy = page.headers.get("content-security-policy") ?? "";
    assertMatch(policy, /^default-src 'none'; script-src 'self'; style-src 'self';/);
    assertStringIncludes(policy, `; connect-src 'self' http://${node.api};`);
  }));

Deno.test("GET / is a health check for any other client, and fails on a node that is not the primary", () =>
  withNode(async (node) => {
    const check = await get(node, "/");

    assertEquals(check.status, 503);
    assertEquals(check.body, { ok: false });
  }));

Deno.test("GET / stays a health check for a client that merely accepts HTML", () =>
  withNode(async (node) => {
    const check = await get(node, "/", ACCEPTS_HTML);

    assertEquals(check.status, 503);
  }));

for (const path of ["/ui/types.ts", "/ui/index.html", "/ui/..%2Fmod.ts"]) {
  Deno.test(`GET ${path} serves no source file`, () =>
    withNode(async (node) => {
      const response = await get(node, path);

      assertEquals(response.status, 404);
    }));
}

const ALLOW_ORIGIN = "access-control-allow-origin";
const FOREIGN_ORIGIN = "http://evil.example";

/** Sends a CORS preflight request, which has no token. */
function preflight({ ask }: ApiTestNode, origin: string): Promise<ApiTestResponse> {
  const headers = { origin, "access-control-request-method": "GET", authorization: "" };
  return ask("OPTIONS", "/v1/overview", undefined, headers);
}

Deno.test("CORS accepts a preflight request from a member's origin", () =>
  withNode(async (node) => {
    const origin = `http://${node.api}`;

    const response = await preflight(node, origin);

    assertEquals(response.status, 204);
    assertEquals(response.headers.get(ALLOW_ORIGIN), origin);
  }));

Deno.test("CORS lets a member's origin read a response", () =>
  withNode(async (node) => {
    const origin = `http://${node.api}`;

    const response = await get(node, "/v1/overview", { origin });

    assertEquals(response.status, 200);
    assertEquals(response.headers.get(ALLOW_ORIGIN), origin);
  }));

Deno.test("a member's origin still needs a valid token", () =>
  withNode(async (node) => {
    const origin = `http://${node.api}`;

    const response = await get(node, "/v1/overview", { origin, ...WRONG_TOKEN });

    assertEquals(response.status, 401);
    assertEquals(response.headers.get(ALLOW_ORIGIN), origin);
  }));

Deno.test("CORS rejects a preflight request from a foreign origin", () =>
  withNode(async (node) => {
    const response = await preflight(node, FOREIGN_ORIGIN);

    assertEquals(response.status, 405);
    assertEquals(response.headers.get(ALLOW_ORIGIN), null);
  }));

Deno.test("CORS does not let a foreign origin read a response", () =>
  withNode(async (node) => {
    const response = await get(node, "/v1/overview", { origin: FOREIGN_ORIGIN });

    assertEquals(response.status, 200);
    assertEquals(response.headers.get(ALLOW_ORIGIN), null);
  }));

/**
 * Opens the maximum number of streams through which browsers follow the cluster's overview, each with the permission
 * "read". Here, the overview only says how often it has been rendered. An event in the journal makes it out of date.
 */
class FullStreams implements AsyncDisposable {
  readonly journal = new EventJournal();
  readonly #stopping = new AbortController();
  #renderings = 0;
  readonly #streams = new OverviewStreams({ journal: this.journal, signal: this.#stopping.signal }, () => {
    this.#renderings += 1;
    return { rendering: this.#renderings };
  });
  readonly #readers = Array.from({ length: MAX_OVERVIEW_STREAMS }, () => this.open());

  open(): ReadableStreamDefaultReader<Uint8Array> {
    return present(this.#streams.follow("read", new AbortController().signal).stream, "a stream").getReader();
  }

  /** Reads from every stream, and returns the distinct lines. A stream that has ended gives "". */
  async nextLines(): Promise<string[]> {
    const chunks = await Promise.all(this.#readers.map((reader) => reader.read()));
    return [...new Set(chunks.map(({ value }) => new TextDecoder().decode(value)))];
  }

  stopNode(): void {
    this.#stopping.abort();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#readers.map((reader) => reader.cancel()));
  }
}

Deno.test("overview streams are limited in number", async (t) => {
  await using streams = new FullStreams();

  // One more than the maximum.
  const error = assertThrows(() => streams.open(), Problem);

  assertStringIncludes(error.message, `Too many web UI connections (limit: ${MAX_OVERVIEW_STREAMS})`);
  await assertWording(t, error.message);
});

Deno.test("overview streams share one rendering", async () => {
  await using streams = new FullStreams();

  const lines = await streams.nextLines();

  // Every stream has sent this same line.
  assertEquals(lines, ['{"permission":"read","rendering":1}\n']);
});

Deno.test("overview streams get one update for two events in a row", async () => {
  await using streams = new FullStreams();
  await streams.nextLines();

  streams.journal.record({ kind: "phase", text: "one", fields: {} });
  streams.journal.record({ kind: "phase", text: "two", fields: {} });

  assertEquals(await streams.nextLines(), ['{"permission":"read","rendering":2}\n']);
  streams.stopNode();
  assertEquals(await streams.nextLines(), [""], "no second update was queued");
});

Deno.test("overview streams end when the node stops", async () => {
  await using streams = new FullStreams();
  await streams.nextLines();

  streams.stopNode();

  assertEquals(await streams.nextLines(), [""]);
});

async function auditedCalls(node: ApiTestNode): Promise<string[]> {
  const { calls } = v.parse(AUDIT_RESPONSE, (await get(node, "/v1/audit")).body);
  return calls.map(({ call }) => call);
}

Deno.test("the audit log omits dry runs", () =>
  withNode(async (node) => {
    await node.ask("POST", "/v1/config", { dry_run: true });
    await node.ask("POST", "/v1/dry-run", { kind: "restart" });

    assertEquals(await auditedCalls(node), []);
  }));

Deno.test("the audit log omits a call with a wrong token", () =>
  withNode(async (node) => {
    await node.ask("POST", "/v1/pause", {}, WRONG_TOKEN);

    assertEquals(await auditedCalls(node), []);
  }));

Deno.test("the audit log records a change whose text imitates a dry run", () =>
  withNode(async (node) => {
    await node.ask("POST", "/v1/config", { author: '"dry_run":true' });

    assertEquals(await auditedCalls(node), ["POST /v1/config"]);
  }));
