import { allocatePorts } from "./ports.ts";
import { assertEquals } from "@std/assert";

Deno.test("allocatePorts() gives no port twice, also in several calls", () => {
  const ports = Array.from({ length: 200 }, () => allocatePorts(20)).flat();

  assertEquals(new Set(ports).size, ports.length);
});
