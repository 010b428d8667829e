import { type HostPort, ipBytes, ipText } from "../../../base/mod.ts";
import { ERRNO, type Libc } from "./libc.ts";

const AF_INET = 2;
const AF_INET6 = 10;
const SOCK_STREAM = 1;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1;
const SO_REUSEADDR = 2;
const SO_ERROR = 4;
const SO_KEEPALIVE = 9;
const IPPROTO_TCP = 6;
const TCP_NODELAY = 1;
const TCP_KEEPIDLE = 4;
const TCP_KEEPINTVL = 5;
const TCP_KEEPCNT = 6;
const TCP_USER_TIMEOUT = 18;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
const SHUT_WR = 1;

/** The TCP keepalive idle time and probe interval. */
const KEEP_ALIVE_S = 5;
/** After this many unanswered probes the peer counts as dead. */
const KEEP_ALIVE_TRIES = 3;
const BACKLOG = 4096;
const MAX_ADDRESS_BYTES = 28;

/** Listening on an address failed. */
export class ListenError extends Error {
  /** Creates the error. */
  constructor(message: string) {
    super(message);
    this.name = "ListenError";
  }
}

/**
 * Encodes an address as the kernel reads it.
 *
 * @param address An address of IPv4 or IPv6.
 * @returns A `sockaddr`; null if the host is not an IP address.
 */
export function encodeAddress(
  { host, port }: HostPort,
): Uint8Array | null {
  const own = ipBytes(host);
  if (own === null) return null;
  const isLong = own.length > 4;
  const bytes = new Uint8Array(isLong ? MAX_ADDRESS_BYTES : 16);
  const view = new DataView(bytes.buffer);
  view.setUint16(0, isLong ? AF_INET6 : AF_INET, true);
  view.setUint16(2, port);
  bytes.set(own, isLong ? 8 : 4);
  return bytes;
}

/**
 * Decodes an address as the kernel writes it.
 *
 * @param bytes A `sockaddr`.
 * @returns The address.
 */
export function decodeAddress(bytes: Uint8Array): HostPort {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  const port = view.getUint16(2);
  const isV4 = view.getUint16(0, true) === AF_INET;
  const own = isV4 ? bytes.subarray(4, 8) : bytes.subarray(8, 24);
  return { host: ipText(own), port };
}

/** The non-blocking socket calls of one thread. */
export interface Sockets {
  listen(
    address: HostPort,
  ): { readonly fd: number; readonly port: number };
  /** Accepts a connection; null if none is pending, `full` if file descriptors have run out. */
  accept(
    listener: number,
  ): { readonly fd: number; readonly from: HostPort } | "full" | null;
  /** Begins to connect; null when that failed at once. */
  connect(address: HostPort): number | null;
  /** The local end of a connection. */
  ownAddress(fd: number): HostPort;
  /** Whether the connect succeeded. Call it once the socket is writable. */
  isConnected(fd: number): boolean;
  /** Returns the bytes read: 0 at end of stream, -1 if it would block, -2 on error. */
  receive(fd: number, buffer: Uint8Array): number;
  /** Returns the bytes written, possibly fewer than `size`: 0 if it would block, -2 on error. */
  send(fd: number, buffer: Uint8Array, size: number): number;
  /** Shuts down the write side. */
  endWriting(fd: number): void;
  /** Sets TCP_USER_TIMEOUT: the kernel drops the connection if the peer accepts no data for `ms`. */
  setUserTimeout(fd: number, ms: number): void;
}

/** Sets an integer socket option. */
type SetOption = (
  fd: number,
  level: number,
  name: number,
  value: number,
) => void;

function createOptions(
  { call }: Libc,
): { readonly number: Int32Array<ArrayBuffer>; readonly set: SetOption } {
  const number = new Int32Array(1);
  return {
    number,
    set: (fd, level, name, value) => {
      number[0] = value;
      call.setsockopt(fd, level, name, number, 4);
    },
  };
}

/** Disables Nagle's algorithm and enables TCP keepalive. */
function prepare(fd: number, set: SetOption): void {
  set(fd, IPPROTO_TCP, TCP_NODELAY, 1);
  set(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  set(fd, IPPROTO_TCP, TCP_KEEPIDLE, KEEP_ALIVE_S);
  set(fd, IPPROTO_TCP, TCP_KEEPINTVL, KEEP_ALIVE_S);
  set(fd, IPPROTO_TCP, TCP_KEEPCNT, KEEP_ALIVE_TRIES);
}

/** Makes the sockets of a thread. */
export function createSockets(libc: Libc): Sockets {
  const { call } = libc;
  const { number, set } = createOptions(libc);
  const size = new Uint32Array(1);
  const from = new Uint8Array(MAX_ADDRESS_BYTES);

  function open(address: Uint8Array): number {
    const family = address[0] ?? AF_INET;
    return call.socket(family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  }

  /** After EAGAIN or EINTR the call is retried at the next epoll event. */
  function failure(): -1 | -2 {
    const errno = libc.errno();
    return errno === ERRNO.eagain || errno === ERRNO.eintr ? -1 : -2;
  }

  return {
    listen: (address) => listenAt(libc, address, open, set),
    accept: (listener) => {
      size[0] = MAX_ADDRESS_BYTES;
      const flags = SOCK_NONBLOCK | SOCK_CLOEXEC;
      const fd = call.accept4(listener, from, size, flags);
      if (fd >= 0) {
        prepare(fd, set);
        return { fd, from: decodeAddress(from) };
      }
      const errno = libc.errno();
      return errno === ERRNO.emfile || errno === ERRNO.enfile ? "full" : null;
    },
    connect: (address) => {
      const bytes = encodeAddress(address);
      if (bytes === null) return null;
      const fd = open(bytes);
      if (fd < 0) return null;
      prepare(fd, set);
      if (call.connect(fd, bytes, bytes.length) === 0) return fd;
      if (libc.errno() === ERRNO.einprogress) return fd;
      call.close(fd);
      return null;
    },
    ownAddress: (fd) => {
      size[0] = MAX_ADDRESS_BYTES;
      call.getsockname(fd, from, size);
      return decodeAddress(from);
    },
    isConnected: (fd) => {
      size[0] = 4;
      number[0] = -1;
      call.getsockopt(fd, SOL_SOCKET, SO_ERROR, number, size);
      return number[0] === 0;
    },
    receive: (fd, buffer) => {
      const got = call.recv(fd, buffer, buffer.length, MSG_DONTWAIT);
      return got >= 0 ? got : failure();
    },
    send: (fd, buffer, count) => {
      const sent = call.send(fd, buffer, count, MSG_DONTWAIT | MSG_NOSIGNAL);
      if (sent >= 0) return sent;
      return failure() === -1 ? 0 : -2;
    },
    endWriting: (fd) => {
      call.shutdown(fd, SHUT_WR);
    },
    setUserTimeout: (fd, ms) => set(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, ms),
  };
}

function listenAt(
  libc: Libc,
  address: HostPort,
  open: (address: Uint8Array) => number,
  set: SetOption,
): { fd: number; port: number } {
  const { call } = libc;
  const where = `${address.host} port ${address.port}`;
  const bytes = encodeAddress(address);
  if (bytes === null) throw new ListenError(`${where} is not an IP address`);
  const fd = open(bytes);
  set(fd, SOL_SOCKET, SO_REUSEADDR, 1);
  const isBound = call.bind(fd, bytes, bytes.length) === 0;
  if (!isBound || call.listen(fd, BACKLOG) !== 0) {
    const errno = libc.errno();
    call.close(fd);
    throw new ListenError(
      errno === ERRNO.eaddrinuse
        ? `${where} is taken by another process`
        : `${where} can't be listened at (error ${errno})`,
    );
  }
  const own = new Uint8Array(MAX_ADDRESS_BYTES);
  call.getsockname(fd, own, new Uint32Array([MAX_ADDRESS_BYTES]));
  return { fd, port: decodeAddress(own).port };
}
