// The routes of the HTTP proxy, each with its certificates.
import { html } from '../dom.js';
import { concealed, fromNow, utc } from '../format.js';
import { grouped, unique } from '../lists.js';
import { worstFirst } from '../model.js';
import { advice, badge, card, detail, findings, joined, note, prose, serviceLink, table } from '../parts.js';

export const isAboutRoutes = (finding) => /^(route|proxy|order|site|name-points)/.test(finding.Fault);

export function routes(page) {
  const { Enabled, Routes, Certificates } = page.data.routes;
  if (!Enabled) return card('Routes', note(advice('The HTTP proxy is off. Turn it on with `shoal http enable`')));
  const certificates = Certificates.map((one) => ({ ...one, name: one.Names.join(', '), ...certificateState(one, page.now) })).sort(worstFirst);
  // Of several certificates for a name the best one stays, since it comes last.
  const byHost = new Map(certificates.flatMap((one) => one.Names.map((name) => [name, one])));
  const byId = new Map([...page.services.values()].map((service) => [service.raw.ID, service]));
  // Routers that differ only in their protocol are one route. Shoal's own redirections to HTTPS are left out.
  const serving = Routes.filter(({ Name, Servers }) => Servers.length > 0 || !Name.endsWith('-redirect@shoal'));
  const rows = [...grouped(serving, ({ Name, Protocol, ...rest }) => JSON.stringify(rest)).values()]
    .map((routers) => route(routers, byId, byHost));
  const time = (key) => (one) => one[key] && [fromNow(one[key] * 1000, page.now), detail(utc(one[key] * 1000))];
  const ending = (one) => html('div', {}, badge(one), one.Ends && detail(`${one.Source}, ends ${fromNow(one.Ends * 1000, page.now)}`));
  return [
    findings(page, isAboutRoutes),
    card('Routes', table('routes', rows.filter((row) => page.matches(row.name, ...row.servers.map(({ name }) => name))).sort(worstFirst), [
      ['Rule', ({ name }) => html('code', {}, name), (row) => row.name],
      ['State', (row) => [badge(row), detail(row.closed)]],
      ['Leads to', ({ servers }) => joined(servers.map(({ name, port }) => [serviceLink(page, name), `:${port}`]))],
      ['Protocols', ({ routers }) => unique(routers.map((one) => one.Protocol)).sort().join(', ')],
      ['Certificate', (row) => row.certificates.map(ending)],
      ['Middlewares', ({ routers }) => routers[0].Middlewares.join(', ')],
    ], 'None. Give a service the label `shoal.http.host`.')),
    card('Certificates', table('certificates', certificates.filter(({ name }) => page.matches(name)), [
      ['Names', (one) => one.name, (one) => one.name],
      ['State', badge],
      ['Source', (one) => one.Source],
      ['Ends', time('Ends'), (one) => -one.Ends],
      ['Next order', time('NextOrder')],
      ['Reason', (one) => prose(one.Error ?? '')],
    ])),
  ];
}

function route(routers, byId, byHost) {
  const [{ Rule, Origin, Servers, Closed: closed }] = routers;
  const [worst] = Servers.map((server) => byId.get(server.ServiceID)).filter(Boolean).sort(worstFirst);
  const { tone, state } = closed ? { tone: 'bad', state: 'closed' } : worst ?? { tone: 'idle', state: 'open' };
  const hosts = routers.some(({ Protocol }) => Protocol === 'https' || Protocol === 'tls') ? hostsOf(Rule) : [];
  const certificates = unique(hosts.map((host) => byHost.get(host) ?? byHost.get(host.replace(/^[^.]+/, '*')) ?? NO_CERTIFICATE));
  const servers = Servers.map(({ ServiceID, Host, Port }) => ({ name: byId.get(ServiceID)?.name ?? Host ?? Origin, port: Port }));
  return { name: concealed(Rule), routers, closed, tone, state, servers, certificates };
}

const NO_CERTIFICATE = { tone: 'warning', state: 'none for this name' };

function hostsOf(rule) {
  return [...rule.toLowerCase().matchAll(/(?<!!)host(?:sni)?\(([^)]*)\)/g)].flatMap(([, names]) => names.match(/[^`", ]+/g) ?? []);
}

function certificateState({ Ends, Error: error }, now) {
  if (!Ends) return error ? { tone: 'bad', state: 'failing' } : { tone: 'warning', state: 'ordering' };
  if (Ends * 1000 <= now) return { tone: 'bad', state: 'expired' };
  return error ? { tone: 'warning', state: 'valid, with a problem' } : { tone: 'good', state: 'valid' };
}
