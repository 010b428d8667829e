import { assertEquals, assertMatch, assertStringIncludes, assertThrows } from "@std/assert";
import * as v from "valibot";
import { present } from "../../base/mod.ts";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { MAX_OVERVIEW_STREAMS, OverviewStreams } from "../health/service/overview_streams.ts";
import { AUDIT_RESPONSE } from "../health/schemas.ts";
import { Problem } from "../platform/http/problem.ts";
import { EventJournal } from "../platform/observe/event_journal.ts";

const assertWording = wordingOf(import.meta.url);

const HTML = { accept: "text/html,*/*" };

Deno.test("GET / serves the web UI to a browser, and the health status to any other client", () =>
  withNode(async ({ ask: request, api }) => {
    const page = await request("GET", "/", undefined, { ...HTML, "upgrade-insecure-requests": "1" });
    assertEquals(page.status, 200);
    assertStringIncludes(String(page.body.text), `content="http://${api}"`);
    const policy = page.headers.get("content-security-policy") ?? "";
    assertMatch(policy, /^default-src 'none'; script-src 'self'; style-src 'self';/);
    assertStringIncludes(policy, `; connect-src 'self' http://${api};`);

    // Accepting HTML does not make a client a browser. This node is not a primary, so its health check fails.
    assertEquals((await request("GET", "/", undefined, HTML)).status, 503);
    const check = await request("GET", "/");
    assertEquals([check.status, check.body], [503, { ok: false }]);

    // No other file is served.
    for (const name of ["types.ts", "index.html", "..%2Fmod.ts"]) {
      assertEquals((await request("GET", `/ui/${name}`)).status, 404, name);
    }
  }));

Deno.test("CORS allows only a member's origin, and still requires a token", () =>
  withNode(async ({ ask: request, api }) => {
    const statusAndAllowedOrigin = async (method: string, origin: string, extraHeaders = {}): Promise<unknown[]> => {
      const { status, headers } = await request(method, "/v1/overview", undefined, { origin, ...extraHeaders });
      return [status, headers.get("access-control-allow-origin")];
    };
    const [own, foreign] = [`http://${api}`, "http://evil.example"];
    const preflight = { "access-control-request-method": "GET", authorization: "" };

    assertEquals(await statusAndAllowedOrigin("OPTIONS", own, preflight), [204, own]);
    assertEquals(await statusAndAllowedOrigin("GET", own), [200, own]);
    assertEquals(await statusAndAllowedOrigin("GET", own, { authorization: "Bearer no" }), [401, own]);
    assertEquals(await statusAndAllowedOrigin("OPTIONS", foreign, preflight), [405, null]);
    assertEquals(await statusAndAllowedOrigin("GET", foreign), [200, null]);
  }));

Deno.test("overview streams share one rendering, are limited in number, and end when the node stops", async (t) => {
  const journal = new EventJournal();
  const stopping = new AbortController();
  let renderings = 0;
  const streams = new OverviewStreams({ journal, signal: stopping.signal }, () => ({ rendering: ++renderings }));
  const open = (): ReadableStreamDefaultReader<Uint8Array> =>
    present(streams.follow("read", new AbortController().signal).stream, "a stream").getReader();

  const readers = Array.from({ length: MAX_OVERVIEW_STREAMS }, open);
  await assertWording(t, assertThrows(open, Problem).message);

  /** The distinct lines that the readers get next. */
  const nextLines = async (): Promise<string[]> => [
    ...new Set(await Promise.all(readers.map(async (reader) => new TextDecoder().decode((await reader.read()).value)))),
  ];
  assertEquals(await nextLines(), ['{"permission":"read","rendering":1}\n']);

  // Two events in a row cause one rendering.
  for (const text of ["one", "two"]) {
    journal.record({ kind: "phase", text, fields: {} });
  }
  assertEquals(await nextLines(), ['{"permission":"read","rendering":2}\n']);

  stopping.abort();
  assertEquals(await nextLines(), [""]);
});

Deno.test("the audit log omits dry runs and unauthenticated calls, but not a change that imitates a dry run", () =>
  withNode(async ({ ask: request }) => {
    await request("POST", "/v1/config", { author: '"dry_run":true' });
    await request("POST", "/v1/config", { dry_run: true });
    await request("POST", "/v1/dry-run", { kind: "restart" });
    await request("POST", "/v1/pause", {}, { authorization: "Bearer no" });

    const { calls } = v.parse(AUDIT_RESPONSE, (await request("GET", "/v1/audit")).body);
    assertEquals(calls.map(({ call }) => call), ["POST /v1/config"]);
  }));
