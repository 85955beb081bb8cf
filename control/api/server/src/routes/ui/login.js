// Asks for a token if the connection has no certificate. The token stays in this tab: unlike a cookie, it
// is not sent to other ports of the host, where services may listen.
import { TOKEN, request } from './api.js';
import { $, html, show } from './dom.js';

function logOut() {
  sessionStorage.removeItem(TOKEN);
  location.reload();
}

function askForToken(failure) {
  const field = html('input', { id: 'token', type: 'password', required: true, autocomplete: 'off', pattern: '[ -~]+' });
  const form = html('form', { id: 'login' },
    html('label', { for: 'token' }, 'Token'), field, html('button', {}, 'Log in'),
    html('p', { class: failure ? 'bad' : 'idle', role: 'alert' }, failure || 'An admin can create a token with: shoal token create'));
  $('view').replaceChildren(form);
  field.focus();
  return new Promise((resolve) => form.addEventListener('submit', (event) => {
    event.preventDefault();
    resolve(field.value.trim());
  }));
}

// Returns when the API answers, or fails for another reason than the token.
export async function logIn() {
  for (;;) {
    try {
      const { Token } = await (await request('shoal/identity')).json();
      if (Token) {
        const button = html('button', { id: 'log-out', title: `${Token.Role} ${Token.Stacks.join(', ')}` }, `Log out ${Token.Name}`);
        button.addEventListener('click', logOut);
        $('filter').after(button);
      }
      break;
    } catch (error) {
      if (error.status !== 401) break;
      const failure = sessionStorage.getItem(TOKEN) && error.message;
      sessionStorage.removeItem(TOKEN);
      $('filter').hidden = true;
      sessionStorage.setItem(TOKEN, await askForToken(failure));
    }
  }
  $('filter').hidden = false;
  show($('view'));
  // The token has ended meanwhile, and the login says why.
  if (sessionStorage.getItem(TOKEN)) window.addEventListener('unauthorized', () => location.reload(), { once: true });
}
