// Hides from a handler with an idempotency key that its client has left, for Express and Fastify.
//
// `sendFile`, `pipeline`, body parsers and Fastify all give up when they see a closed connection. The retry needs the
// response that they would have made. So they learn of the hang-up only after the attempt has ended.

/** @import { ServerResponse } from "node:http" */
/** @import { Socket } from "node:net" */

/**
 * Returns the function that reveals a hang-up, also a later one.
 * @param {ServerResponse} response
 * @param {object} listener
 * @param {() => void} listener.onLeave The client has left.
 * @param {() => void} listener.onBreak The application itself has closed the connection.
 * @returns {() => void}
 */
export function hideHangUp(response, { onLeave, onBreak }) {
  const { req: request, emit, destroy } = response;
  const { socket, destroy: destroyRequest } = request;
  if (response.destroyed || socket?.destroyed) queueMicrotask(onLeave);
  if (request.httpVersionMajor !== 1 || !socket) {
    response.once("close", onLeave);
    return () => {};
  }
  let isHidden = true;
  /** @type {(() => void)[]} */
  const withheld = [];
  /** @type {(event: () => void) => void} */
  const later = (event) => void (isHidden ? withheld.push(event) : event());
  const standIn = standInFor(socket, () => isHidden, onBreak);

  for (const name of ["destroyed", "closed"]) mask(response, name, (real) => real && !isHidden);
  mask(request, "aborted", (real) => real && !(isHidden && socket.destroyed));
  for (const message of [request, response]) mask(message, "socket", (real) => (real && isHidden ? standIn : real));
  // Earlier middleware listens on the real socket, and the package on-finished passes on to the handler what it hears there.
  const { emit: emitOnSocket } = socket;
  /** @type {(name: string, ...args: unknown[]) => boolean} */
  const withhold = (name, ...args) => {
    if (!isHidden || (name !== "close" && !(name === "error" && socket.destroyed))) return Reflect.apply(emitOnSocket, socket, [name, ...args]);
    later(() => Reflect.apply(emitOnSocket, socket, [name, ...args]));
    onLeave();
    return true;
  };
  Reflect.set(socket, "emit", withhold);

  Reflect.set(response, "emit", (/** @type {string} */ name, /** @type {unknown[]} */ ...args) => {
    if (name !== "close" || !isHidden) return Reflect.apply(emit, response, [name, ...args]);
    later(() => Reflect.apply(emit, response, [name, ...args]));
    onLeave();
    return true;
  });
  response.destroy = (error) => {
    onBreak();
    return destroy.call(response, error);
  };
  request.destroy = (error) => {
    // Node.js would drop a body that has come completely and that a later parser still has to read.
    if (error && socket.destroyed && request.complete) later(() => destroyRequest.call(request, error));
    else destroyRequest.call(request, error);
    return request;
  };
  return () => {
    isHidden = false;
    if (socket.emit === withhold) socket.emit = emitOnSocket;
    // The response is sent first.
    queueMicrotask(() => withheld.splice(0).forEach((event) => event()));
  };
}

/**
 * A socket that looks open while the hang-up is hidden.
 * @param {Socket} socket
 * @param {() => boolean} isHidden
 * @param {() => void} onBreak
 * @returns {Socket}
 */
function standInFor(socket, isHidden, onBreak) {
  /** @type {Record<string | symbol, boolean>} */
  const open = { readable: true, writable: true, destroyed: false, closed: false };
  return new Proxy(socket, {
    get(_, name) {
      if (isHidden() && Object.hasOwn(open, name)) return open[name];
      const value = Reflect.get(socket, name);
      if (typeof value !== "function" || name === "constructor") return value;
      return (/** @type {any[]} */ ...args) => {
        if (name === "destroy") onBreak();
        return value.apply(socket, args);
      };
    },
    set: (_, name, value) => Reflect.set(socket, name, value),
  });
}

/**
 * Readers of the property get a view of its real value.
 * @param {object} object
 * @param {string} name
 * @param {(real: any) => unknown} view
 */
function mask(object, name, view) {
  const [own, prototype] = [Object.getOwnPropertyDescriptor(object, name), Object.getPrototypeOf(object)];
  Object.defineProperty(object, name, {
    configurable: true,
    get: () => view(own ? (own.get?.call(object) ?? own.value) : Reflect.get(prototype, name, object)),
    set(value) {
      if (own) own.value = value;
      else Reflect.set(prototype, name, value, object);
    },
  });
}
