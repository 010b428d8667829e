import { assertEquals, assertStringIncludes } from "@std/assert";
import { clockOfRequests, fakeProblem, type FakeResponder } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../../tests/kits/cli/ctl_kit.ts";

const entryNotAppliedMessage = (index: number, timeout: string): string =>
  `Entry ${index} was not applied within ${timeout}`;

/** A fake node whose log has `count` entries. `onWait` responds to a wait for an entry. */
function logOf(count: number, onWait: (index: number) => Response): FakeResponder {
  const all = Array.from({ length: count }, (_, i) => ({ index: i + 1, data: `e${i + 1}` }));
  return ({ path }) => {
    const url = new URL(path, "http://h");
    if (url.pathname === "/v1/log/wait") {
      return onWait(Number(url.searchParams.get("index")));
    }
    const from = Number(url.searchParams.get("from") ?? 1);
    const limit = Number(url.searchParams.get("limit"));
    const entries = all.slice(from - 1, from - 1 + limit);
    return Response.json({ entries, first_index: 1, last_index: count });
  };
}

Deno.test("log tail prints the last entries", async () => {
  const { code, out } = await ctl(
    ["raft", "log", "tail", "-n2"],
    logOf(250, () => fakeProblem(504, "outcome_unknown")),
  );

  assertEquals([code, out], [0, "249  e249\n250  e250\n"]);
});

Deno.test("log tail fetches more than one page", async () => {
  const { out } = await ctl(
    ["raft", "log", "tail", "-n", "250", "--json"],
    logOf(250, () => fakeProblem(504, "outcome_unknown")),
  );

  assertEquals(out.trim().split("\n").length, 250);
});

Deno.test("log tail --follow prints new entries, and exits 130 on Ctrl-C", async () => {
  // The first wait times out, and the second finds entry 4.
  let waits = 0;
  const answer: FakeResponder = (seen, at) => {
    const hasNewEntry = waits >= 2;
    return logOf(hasNewEntry ? 4 : 3, () => {
      waits += 1;
      return waits === 2 ? Response.json({ index: 4 }) : fakeProblem(504, "outcome_unknown");
    })(seen, at);
  };
  const { code, out } = await ctl(["raft", "log", "tail", "-n1", "-f"], answer, {
    onOut: (text, interrupt) => {
      if (text.includes("e4")) interrupt();
    },
  });

  assertEquals([code, out], [130, "3  e3\n4  e4\n"]);
});

Deno.test("log wait retries until --timeout, and exits 4", async () => {
  let requests = 0;
  const respond = (): Response => {
    requests += 1;
    return fakeProblem(504, "outcome_unknown");
  };
  const clock = clockOfRequests(() => requests, 25_000);
  const { code, err } = await ctl(["raft", "log", "wait", "9", "--timeout", "50s"], respond, { clock });

  assertEquals([code, requests], [4, 2]);
  assertStringIncludes(err, entryNotAppliedMessage(9, "50s"));
});
