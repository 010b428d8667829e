import { assertEquals } from "@std/assert";
import { splitFlag, takeFlagValue } from "./value_types.ts";

Deno.test("a flag's value follows the first = or is the next argument", () => {
  const table = [
    ["--a=b=c d", "b=c", ["d"]],
    ["--a= d", "", ["d"]],
    ["--a b c", "b", ["c"]],
    ["--a --b", null, ["--b"]],
    ["--a", null, []],
  ] as const;
  for (const [line, value, left] of table) {
    const [first = "", ...rest] = line.split(" ");
    const { name, inline } = splitFlag(first);
    assertEquals([name, takeFlagValue(inline, rest)], ["--a", value]);
    assertEquals(rest, [...left]);
  }
});
