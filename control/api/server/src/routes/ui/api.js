// Requests to the API. All are `GET`.

// The key of the login's token in `sessionStorage`.
export const TOKEN = 'shoal-token';

export async function request(path, signal) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  let response;
  try {
    response = await fetch(`../${path}`, { cache: 'no-store', headers, signal });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new Error('the manager does not respond; is the tunnel or the connection up?');
  }
  if (response.ok) return response;
  const text = await response.text();
  let message = text;
  try {
    message = JSON.parse(text).message ?? text;
  } catch {
    // Not from the API, but perhaps from a proxy before it.
  }
  if (response.status === 401) window.dispatchEvent(new Event('unauthorized'));
  throw Object.assign(new Error(message || `status ${response.status}`), { status: response.status });
}

// A response that goes on. `read` consumes it, and `resume` begins anew if it has ended.
export class Stream {
  constructor(read) {
    this.error = null;
    this.read = read;
    this.path = null;
    this.abort = null;
  }

  // Follows a path from now on. `null`: none.
  follow(path) {
    if (path === this.path) return;
    this.stop();
    this.path = path;
    this.error = null;
    this.resume();
  }

  stop() {
    this.abort?.abort();
    this.abort = null;
  }

  async resume() {
    if (this.path === null || this.abort) return;
    const abort = new AbortController();
    this.abort = abort;
    try {
      const response = await request(this.path, abort.signal);
      this.error = null;
      await this.read(response);
    } catch (error) {
      if (!abort.signal.aborted) this.error = error.message;
    }
    abort.abort();
    if (this.abort === abort) this.abort = null;
  }
}

// Lines of a stream of text.
export async function* lines(response) {
  const decoder = new TextDecoder();
  let rest = '';
  for await (const bytes of pieces(response)) {
    const all = (rest + decoder.decode(bytes, { stream: true })).split('\n');
    rest = all.pop();
    yield* all;
  }
  if (rest !== '') yield rest;
}

export async function* pieces(response) {
  const reader = response.body.getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield value;
  }
}
