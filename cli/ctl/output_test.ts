import { assertEquals, assertRejects } from "@std/assert";
import { load, YAML11_SCHEMA } from "js-yaml";
import { ctl, fakeRoutes } from "../../tests/kits/cli/ctl_kit.ts";
import { EXIT } from "../framework/failure.ts";
import { formatData, formatStreamItem } from "./output.ts";

Deno.test("formatData() quotes only the YAML strings that a parser could read as another type", async () => {
  const yaml = await formatData("yaml", { mode: "off", lsn: "0/30", name: "pg-1", on: "2" });

  assertEquals(yaml, 'mode: "off"\nlsn: 0/30\nname: pg-1\n"on": "2"\n');
});

Deno.test("formatData() writes nested YAML in block style", async () => {
  const yaml = await formatData("yaml", { list: [{ a: null, b: [] }, [1, "2"]] });

  assertEquals(yaml.split("\n"), [
    "list:",
    "  - a: null",
    "    b: []",
    "  - - 1",
    '    - "2"',
    "",
  ]);
});

Deno.test("formatData() escapes control characters in YAML", async () => {
  // YAML writes U+0085, "next line", as \N.
  assertEquals(await formatData("yaml", { text: "a\n\x85" }), 'text: "a\\n\\N"\n');
});

Deno.test("formatData() omits an undefined field from YAML", async () => {
  assertEquals(await formatData("yaml", { a: 1, omitted: undefined }), "a: 1\n");
});

Deno.test("formatData() writes YAML that reads back the same in versions 1.1 and 1.2", async () => {
  const texts = [
    ...["y", "No", "null", "~"], // Like a boolean or null.
    ...["1_000", "0o7", "1e3", "1:30", "2027-01-31", "0/1E5"], // Like a number or a date.
    ...["", " a", "a: b", "a\nb\n"], // Like syntax.
  ];
  const data = { texts, sameArray: texts };

  const yaml = await formatData("yaml", data);

  assertEquals(load(yaml), data);
  assertEquals(load(yaml, { schema: YAML11_SCHEMA }), data);
});

Deno.test("formatData() writes a CSV row for each object of a list, with a column for each nested field", async () => {
  const csv = await formatData("csv", { members: [{ id: 1, tags: { a: true } }, { id: 2, note: 'x,"y"' }] });

  assertEquals(csv.split("\n"), [
    "id,tags.a,note",
    "1,true,",
    '2,,"x,""y"""',
    "",
  ]);
});

Deno.test('formatData() writes a list of plain values as the CSV column "value"', async () => {
  assertEquals(await formatData("csv", { nodes: [1, 2] }), "value\n1\n2\n");
});

Deno.test("formatData() writes one CSV row for a response that is more than a list", async () => {
  assertEquals(await formatData("csv", { ids: [1, 2], next: null }), 'ids,next\n"[1,2]",\n');
});

Deno.test("formatStreamItem() writes each item as a YAML document", async () => {
  assertEquals(await formatStreamItem("yaml", { a: 1 }), "---\na: 1\n");
});

Deno.test("formatStreamItem() suggests JSON instead of CSV", async () => {
  await assertRejects(() => formatStreamItem("csv", {}), Error, "--output json");
});

const NODE = fakeRoutes({ "POST /v1/pause": { paused: true } });

Deno.test("ctl -o selects the format", async () => {
  const { out } = await ctl(["failover", "pause", "-o", "yaml"], NODE);

  assertEquals(out, "paused: true\n");
});

Deno.test("ctl rejects an -o that contradicts --json, before it sends a request", async () => {
  const { code, seen } = await ctl(["failover", "pause", "-o", "csv", "--json"], NODE);

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
});
