import { assertEquals } from "@std/assert";
import { createByteWriter, writeByte, writeBytes, writeU32 } from "./bytes.ts";
import { VARINT } from "./formats.ts";

Deno.test("a ByteWriter writes the same bytes wherever its buffer has to grow", () => {
  for (let capacity = 0; capacity < 16; capacity++) {
    const writer = createByteWriter(new Uint8Array(capacity));

    writeU32(writer, 0x01020304);
    writeByte(writer, 7);
    VARINT.write(writer, 300);
    writeU32(writer, 0xfffefdfc);
    writeBytes(writer, Uint8Array.of(8, 9));
    const expected = ["01020304", "07", "ac02", "fffefdfc", "0809"]; // One item for each write.
    assertEquals(writer.bytes.subarray(0, writer.at).toHex(), expected.join(""));
  }
});
