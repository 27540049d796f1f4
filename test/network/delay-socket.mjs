// Adds latency to sockets. Loading this file with `--import` delays a process's connections from routers to servers by
// the value of ROUTER_DELAY_MS. It is JavaScript because the compiled programs load it.
//
// A relay cannot do that in a managed cluster, whose routers get the servers' real addresses.

import net from 'node:net';

/** Returns a function that runs each action after a delay, but never before an earlier action. */
function createDelayQueue(getDelayMs) {
  const queue = [];
  return action => {
    const entry = { action, isDue: false };
    queue.push(entry);
    setTimeout(() => {
      entry.isDue = true;
      while (queue[0]?.isDue) queue.shift().action();
    }, getDelayMs());
  };
}

export function delaySocket(socket, getDelayMs) {
  const [outgoing, incoming] = [createDelayQueue(getDelayMs), createDelayQueue(getDelayMs)];
  const { write, end, push } = net.Socket.prototype;
  socket.write = chunk => {
    // The caller may reuse its buffer.
    const copy = Buffer.from(chunk);
    outgoing(() => socket.writable && write.call(socket, copy));
    return !socket.writableNeedDrain;
  };
  socket.end = (...args) => {
    outgoing(() => socket.writable && end.apply(socket, args));
    return socket;
  };
  socket.push = chunk => {
    incoming(() => socket.destroyed || push.call(socket, chunk));
    return socket.readableLength < socket.readableHighWaterMark;
  };
  // The router's writes bypass the stream of a plain socket, and with it the delay.
  socket.constructor = class DelayedSocket extends net.Socket {};
  return socket;
}

const { connect } = net.Socket.prototype;
net.Socket.prototype.connect = function (...args) {
  const socket = connect.apply(this, args);
  const range = process.env.ROUTER_DELAY_MS;
  if (range === undefined || !new Error().stack.includes('dialServer')) return socket;
  const [minMs, maxMs] = range.split('-').map(Number);
  return delaySocket(socket, () => minMs + Math.floor(Math.random() * (maxMs - minMs + 1)));
};
