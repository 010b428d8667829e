import { assertEquals } from "@std/assert";
import { withNodeNames, withNodeNamesIn } from "./node_names.ts";

const NAMES = new Map([[1, "ash"], [2, "node2 (former)"], [3, "cedar"], [4, "7"], [5, "node2"]]);
const nameOf = (id: number): string | undefined => NAMES.get(id);

Deno.test("IDs in sentences and commands become names", () => {
  for (
    const [text, named] of [
      ["Node 5 waits for a restart", "node2 waits for a restart"],
      ["It can't reach node 1. Node 3's disk can't either", "It can't reach ash. cedar's disk can't either"],
      ["nodes 1, 3 and 5 are missing", "ash, cedar and node2 are missing"],
      ["on node 1, 3 commits", "on ash, 3 commits"],
      ["\x1b[31mNode 2: lost", "\x1b[31mnode2 (former): lost"],
      ["pgraft ctl session terminate 5 3", "pgraft ctl session terminate node2 3"],
      ["pgraft ctl query -m 1 'drop role \"node 1\"'", "pgraft ctl query -m ash 'drop role \"node 1\"'"],
    ] as const
  ) assertEquals(withNodeNames(text, nameOf), named);
});

Deno.test("what is quoted, unknown or no ID stays as it is", () => {
  for (
    const text of [
      'the key "node 1"',
      "node 9, nodes 1, 9, node 4, node 13",
      "node 1.2.3.4, node 1-a, inode 3",
      "pgraft ctl job cancel 1; pgraft ctl config rollback 3; pgraft ctl logs 2",
    ]
  ) assertEquals(withNodeNames(text, nameOf), text);
});

Deno.test("in JSON, only sentences get names", () => {
  assertEquals(
    withNodeNamesIn([{ rules: ["node 1"], job: { text: "node 3", author: "node 3" }, next: null }], nameOf),
    [{ rules: ["ash"], job: { text: "cedar", author: "node 3" }, next: null }],
  );
});
