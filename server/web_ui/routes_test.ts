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

Deno.test("GET / gives a browser the page, and tells every health check the truth", () =>
  withNode(async ({ ask, api }) => {
    const page = await ask("GET", "/", undefined, { ...HTML, "upgrade-insecure-requests": "1" });
    assertEquals(page.status, 200);
    assertStringIncludes(String(page.body.text), `content="http://${api}"`);
    const policy = page.headers.get("content-security-policy") ?? "";
    assertMatch(policy, /^default-src 'none'; script-src 'self'; style-src 'self';/);
    assertStringIncludes(policy, `; connect-src 'self' http://${api};`);
    assertEquals((await ask("GET", "/", undefined, HTML)).status, 503);
    const check = await ask("GET", "/");
    assertEquals([check.status, check.body], [503, { ok: false }]);
    for (const name of ["types.ts", "index.html", "..%2Fmod.ts"]) {
      assertEquals((await ask("GET", `/ui/${name}`)).status, 404, name);
    }
  }));

Deno.test("only the page of a member may call from another origin, and only with a token", () =>
  withNode(async ({ ask, api }) => {
    const allowed = async (method: string, origin: string, more = {}): Promise<unknown[]> => {
      const { status, headers } = await ask(method, "/v1/overview", undefined, { origin, ...more });
      return [status, headers.get("access-control-allow-origin")];
    };
    const [own, foreign] = [`http://${api}`, "http://evil.example"];
    const preflight = { "access-control-request-method": "GET", authorization: "" };
    assertEquals(await allowed("OPTIONS", own, preflight), [204, own]);
    assertEquals(await allowed("GET", own), [200, own]);
    assertEquals(await allowed("GET", own, { authorization: "Bearer no" }), [401, own]);
    assertEquals(await allowed("OPTIONS", foreign, preflight), [405, null]);
    assertEquals(await allowed("GET", foreign), [200, null]);
  }));

Deno.test("the streams of overviews share one rendering, are bounded, and end with the node", async (t) => {
  const journal = new EventJournal();
  const stopping = new AbortController();
  let renderings = 0;
  const streams = new OverviewStreams({ journal, signal: stopping.signal }, () => ({ rendering: ++renderings }));
  const open = (): ReadableStreamDefaultReader<Uint8Array> =>
    present(streams.follow("read", new AbortController().signal).stream, "a stream").getReader();
  const readers = Array.from({ length: MAX_OVERVIEW_STREAMS }, open);
  await assertWording(t, assertThrows(open, Problem).message);
  const nextLines = async (): Promise<string[]> => [
    ...new Set(await Promise.all(readers.map(async (one) => new TextDecoder().decode((await one.read()).value)))),
  ];
  assertEquals(await nextLines(), ['{"permission":"read","rendering":1}\n']);
  for (const text of ["one", "two"]) {
    journal.record({ kind: "phase", text, fields: {} });
  }
  assertEquals(await nextLines(), ['{"permission":"read","rendering":2}\n']);
  stopping.abort();
  assertEquals(await nextLines(), [""]);
});

Deno.test("the list of changes leaves out dry runs and anonymous calls, and no change can pose as one", () =>
  withNode(async ({ ask }) => {
    await ask("POST", "/v1/config", { author: '"dry_run":true' });
    await ask("POST", "/v1/config", { dry_run: true });
    await ask("POST", "/v1/dry-run", { kind: "restart" });
    await ask("POST", "/v1/pause", {}, { authorization: "Bearer no" });
    const { calls } = v.parse(AUDIT_RESPONSE, (await ask("GET", "/v1/audit")).body);
    assertEquals(calls.map(({ call }) => call), ["POST /v1/config"]);
  }));
