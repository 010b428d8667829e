import { assertEquals, assertRejects } from "@std/assert";
import { load, YAML11_SCHEMA } from "js-yaml";
import { ctl, fakeRoutes } from "../../tests/kits/cli/ctl_kit.ts";
import { formatData, formatStreamItem } from "./output.ts";

Deno.test("YAML output quotes strings that a parser could read as another type", async () => {
  const body = {
    mode: "off",
    lsn: "0/30",
    name: "pg-1",
    on: [{ a: null, b: [] }, [1, "2"]],
    text: "a\n\x85",
    gone: undefined,
  };
  assertEquals(
    await formatData("yaml", body),
    String.raw`mode: "off"
lsn: 0/30
name: pg-1
"on":
  - a: null
    b: []
  - - 1
    - "2"
text: "a\n\N"
`,
  );
});

Deno.test("YAML reads back as the same data in versions 1.1 and 1.2", async () => {
  const texts = [
    "y",
    "No",
    "null",
    "~",
    "1_000",
    "0o7",
    "1e3",
    "1:30",
    "2027-01-31",
    "0/1E5",
    "",
    " a",
    "a: b",
    "a\nb\n",
  ];
  const body = { texts, again: texts };
  const yaml = await formatData("yaml", body);

  assertEquals([load(yaml), load(yaml, { schema: YAML11_SCHEMA })], [body, body]);
});

Deno.test("CSV has a row for each item of a list, and one row for anything else", async () => {
  const cases = [
    [
      { members: [{ id: 1, tags: { a: true } }, { id: 2, note: 'x,"y"' }] },
      'id,tags.a,note\n1,true,\n2,,"x,""y"""\n',
    ],
    [{ ids: [1, 2], next: null }, 'ids,next\n"[1,2]",\n'],
    [{ nodes: [1, 2] }, "value\n1\n2\n"],
  ] as const;
  for (const [body, expected] of cases) {
    assertEquals(await formatData("csv", body), expected);
  }
});

Deno.test("a stream is formatted as YAML documents, and cannot be CSV", async () => {
  assertEquals(await formatStreamItem("yaml", { a: 1 }), "---\na: 1\n");
  await assertRejects(() => formatStreamItem("csv", {}), Error, "--output json");
});

Deno.test("--output selects the format, and must agree with --json", async () => {
  const routes = fakeRoutes({ "POST /v1/pause": { paused: true } });
  assertEquals((await ctl(["failover", "pause", "-o", "yaml"], routes)).out, "paused: true\n");

  const { code, seen } = await ctl(["failover", "pause", "-o", "csv", "--json"], routes);
  assertEquals([code, seen], [2, []]);
});
