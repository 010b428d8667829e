import { assertEquals } from "@std/assert";
import { formatArgument, splitArguments } from "./arguments.ts";

Deno.test("splitArguments() pairs flags with values, and keeps every word as it is written", () => {
  const table = [
    ["--a=b=c d", ["--a=b=c", "d"]],
    ["--a= d", ["--a=", "d"]],
    ["--a b c", ["--a=b", "c"]],
    ["--a --b", ["--a", "--b"]],
    ["--a", ["--a"]],
    ["--a - -- 007", ["--a=-", "--", "007"]],
    ["--a -- b", ["--a", "--", "b"]],
    ["--a  b", ["--a=", "b"]],
    ["-b- -b", ["-b=-", "-b"]],
    ["--b true 1e3", ["--b", "true", "1e3"]],
    ["-bax=1 -ba y -a=z", ["-b", "-a=x=1", "-b", "-a=y", "-a=z"]],
  ] as const;
  for (const [line, expected] of table) {
    const found = splitArguments(line.split(" "), (flag) => flag.endsWith("a"));
    assertEquals(found.map(formatArgument), [...expected], line);
  }
});
