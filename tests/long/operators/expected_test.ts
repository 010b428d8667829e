import { assertEquals } from "@std/assert";
import { createExpected } from "./expected.ts";

Deno.test("createExpected() knows what was set, unless two did so at once or an answer was missing", () => {
  const expected = createExpected();
  const values = (): string[] => [...expected.possible().get("mode") ?? []];
  expected.begin({ mode: "a" }).end("ok");
  assertEquals(values(), ["a"]);
  expected.begin({ mode: "b" }).end("refused");
  assertEquals(values(), ["a"]);
  const [one, other] = [
    expected.begin({ mode: "c" }),
    expected.begin({ mode: "d" }),
  ];
  one.end("ok");
  other.end("ok");
  assertEquals(values(), ["a", "c", "d"]);
  expected.begin({ mode: "e" }).end("unknown");
  expected.begin({ mode: "f" }).end("ok");
  assertEquals(values(), ["f", "e"]);
});
