/**
 * Limits the kernel's buffers for the API's connections, through libc. They would grow to megabytes each, which defeats
 * the memory limits: Deno reads all pending input at once, and a response that fits into the buffer looks delivered.
 *
 * @module
 */
import { withLibc } from "../../../base/mod.ts";

/** The requested size of each buffer. Linux doubles it. */
const BUFFER_BYTES = 32 << 10;
const SOL_SOCKET = 1;
/** SO_SNDBUF, SO_RCVBUF and SO_ACCEPTCONN. */
const OPTION = { sendBuffer: 7, receiveBuffer: 8, isListening: 30 };
/** AF_INET and AF_INET6. */
const IP_FAMILIES = [2, 10];
const SYMBOLS = {
  getsockname: { parameters: ["i32", "buffer", "buffer"], result: "i32" },
  getsockopt: { parameters: ["i32", "i32", "i32", "buffer", "buffer"], result: "i32" },
  setsockopt: { parameters: ["i32", "i32", "i32", "buffer", "u32"], result: "i32" },
} as const;

/** Sets the buffer sizes of this process's listening socket. The connections that it accepts inherit them. */
export function limitSocketBuffers(port: number): void {
  if (Deno.build.os !== "linux") return;
  withLibc(SYMBOLS, (libc) => {
    // Deno does not expose a listener's file descriptor, so search for it.
    for (const { name } of Deno.readDirSync("/proc/self/fd")) {
      const fd = Number(name);
      if (listeningPortOf(libc, fd) !== port) continue;
      for (const option of [OPTION.sendBuffer, OPTION.receiveBuffer]) {
        // Best effort: after a failure the socket still works, with the kernel's default size.
        libc.setsockopt(fd, SOL_SOCKET, option, Int32Array.of(BUFFER_BYTES), Int32Array.BYTES_PER_ELEMENT);
      }
    }
  });
}

/** Returns the port on which a file descriptor listens; null if it is not a listening IP socket. */
function listeningPortOf(libc: Deno.DynamicLibrary<typeof SYMBOLS>["symbols"], fd: number): number | null {
  const isListening = new Int32Array(1);
  // The call fails for a descriptor that is closed or is not a socket, which leaves the flag at 0.
  libc.getsockopt(fd, SOL_SOCKET, OPTION.isListening, isListening, Uint32Array.of(isListening.byteLength));
  if (!isListening[0]) return null;

  // Both `sockaddr_in` and `sockaddr_in6` begin with the family in host byte order, and the port in network order.
  const address = new Uint16Array(2);
  if (libc.getsockname(fd, address, Uint32Array.of(address.byteLength)) !== 0) return null;
  const [family] = address;
  if (family === undefined || !IP_FAMILIES.includes(family)) return null;
  return new DataView(address.buffer).getUint16(address.BYTES_PER_ELEMENT);
}
