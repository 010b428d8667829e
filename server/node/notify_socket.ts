/** Deno's own datagram sockets are unstable, so this uses the C library. */
const SYMBOLS = {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  sendto: {
    parameters: ["i32", "buffer", "usize", "i32", "buffer", "u32"],
    result: "isize",
  },
  close: { parameters: ["i32"], result: "i32" },
} as const;

const AF_UNIX = 1;
const SOCK_DGRAM = 2;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;

/** The socket of sd_notify(3). */
export interface NotifySocket extends Disposable {
  /** Sends one message without blocking. Returns whether it was delivered. */
  send(message: string): boolean;
}

/**
 * Opens a socket to the service manager.
 *
 * @param name The value of NOTIFY_SOCKET: a path, or `@` and an abstract name.
 */
export function openNotifySocket(name: string): NotifySocket {
  const encoder = new TextEncoder();
  const path = encoder.encode(name.replace(/^@/, "\0"));
  const address = new Uint8Array([AF_UNIX, 0, ...path]);
  const library = Deno.dlopen("libc.so.6", SYMBOLS);
  const { socket, sendto, close } = library.symbols;
  const fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  return {
    send(message): boolean {
      const data = encoder.encode(message);
      const size = BigInt(data.length);
      return sendto(fd, data, size, 0, address, address.length) >= 0;
    },
    [Symbol.dispose](): void {
      close(fd);
      library.close();
    },
  };
}
