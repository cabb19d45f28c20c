import type { Role, UserChange } from '../api/types';
import { durations, figure } from '../model/format';
import { named } from '../model/grant';
import type { Dictionary } from './en';
import { drills } from './drills.zh';
import { growth } from './growth.zh';
import { places } from './places.zh';
import { rescue } from './rescue.zh';
import { signals } from './signals.zh';

const duration = durations([' 秒', ' 分钟', ' 小时', ' 天']);

/** 单个单元用名称，多个用数量。 */
const few = (units: string[]) => (units.length === 1 ? `${units[0]} ` : `${units.length} 个单元`);

const roles: Record<Role, string> = {
  administrator: '管理员',
  operator: '运维员',
  approver: '审批员',
  'application-team': '应用团队',
  member: '成员社',
  auditor: '审计员',
};

function userChange(user: string, change: UserChange): string {
  switch (change.to) {
    case 'set': {
      const as = change.roles.map((grant) => named(roles, grant)).join('、');
      if (change.new) return `新增用户 ${user}：${as}`;
      return change.disabled ? `禁止 ${user} 登录：${as}` : `${user} 的角色改为${as}`;
    }
    case 'reset':
      return `重置 ${user} 的登录凭证`;
    case 'delete':
      return `删除用户 ${user}`;
  }
}

export const zh: Dictionary = {
  ...places,
  ...drills,
  ...growth,
  ...rescue,
  ...signals,
  skip: '跳到正文',
  sections: '栏目',
  nothingHere: '此地址没有内容',
  reading: '正在读取银行状态…',
  notPermitted: '您的角色无此权限',
  unit: '单元',
  home: '主中心',
  more: '显示更多',
  close: '关闭',
  cancel: '取消',
  light: '浅色',
  dark: '深色',
  duration,
  perSecond: (value) => `${value}/秒`,
  since: (moment) => `自 ${moment}`,
  steps: {
    requested: '已申请',
    holding: '请求等待',
    sealing: '封闭原主中心',
    electing: '推选新主中心',
    promoting: '新主中心启用',
    serving: '正常服务',
    done: '完成',
    refused: '被拒绝',
    forced: '双人下令',
    alone: '单独确认',
    approved: '已批准',
    expired: '已逾期',
    preparing: '准备',
    loading: '施加负载',
    broken: '实施中断',
    served: '全部恢复服务',
    moving: '迁移',
    returning: '恢复运行',
    whole: '全部复原',
    checking: '核对账簿',
    stopping: '正在停止',
    stopped: '已取消',
    withdrawn: '已撤回',
    interrupted: '被中止',
    failed: '失败',
    superseded: '已被取代',
    detached: '副本脱离',
    following: '副本跟随',
    detected: '发现',
    decided: '决定',
    fenced: '原主中心已隔离',
    promoted: '已升主',
    published: '客户流量已引导',
    'first success': '首次应答',
  },
  problems: {
    'console.no_answer': '控制平面没有应答',
    'session.refused': '用户名与密码不符',
    'session.code_refused': '动态码不符或已使用',
    'session.not_admitted': '身份提供方认识您，但您尚未获准登录本平台',
    'session.provider_unavailable': '暂时无法访问身份提供方',
    'console.not_secure': '浏览器仅为经 TLS 或来自本机的页面生成密钥',
    'console.not_asked': '该登录不是从本浏览器发起的，请重新登录',
    'session.locked': '尝试次数过多',
    'session.required': '登录已失效',
    'password.weak': '该密码容易被猜到',
    'identity.forbidden': '您的角色无此权限',
    'operation.refused': '安全规则不允许',
    'control.not_leading': '控制平面正在更换主控，未执行任何操作',
    'store.unavailable': '控制平面暂时无法写入，未执行任何操作',
    'resource.revision_conflict': '其他人刚刚修改过',
    'resource.already_exists': '已经存在',
    'resource.not_found': '不存在',
    'request.invalid': '内容无效',
    'query.refused': 'Prometheus 无法理解此查询',
    'figures.unavailable': '暂时无法获取指标与日志，银行业务照常进行',
  },
  rules: {
    'one-home': '只有一个主中心',
    'nothing-lost': '无丢失',
    'target-ready': '目标已就绪',
    'serving-minimum': '服务中的数据中心足够',
    capacity: '容量足够',
    'one-operation': '一次一项操作',
    'moves-at-once': '同时迁移不过多',
    flapping: '不反复切换',
  },
  roles,
  mayDo: {
    administrator: '决定谁可使用平台以及平台的组成',
    operator: '迁移单元、引导客户流量',
    approver: '审批运维员的申请',
    'application-team': '决定应用如何运行',
    member: '查看平台状态',
    auditor: '可读全部记录，不做任何更改',
  },
  notice(about) {
    switch (about.name) {
      case 'unverified':
        return `无法确认 ${about.unit} 在 ${about.dc} 的提交是否已全部复制`;
      case 'replicaError':
        return `${about.unit} 在 ${about.dc} 的数据库报错`;
      case 'drift':
        return `配置漂移：${about.unit} 在 ${about.dc} 的 ${about.setting} 曾被改动`;
      case 'degraded':
        return `${few(about.units)}的持久性已降级`;
      case 'operators':
        return `若失去主中心，${few(about.units)}需等待运维员处理`;
      case 'failovers':
        return `${about.unit} 已连续故障切换 ${about.count} 次`;
      case 'agent':
        return `${about.dc} ${about.ageMs === null ? '没有消息' : `已 ${duration(about.ageMs)}没有消息`}`;
      case 'gateway':
        return `${about.dc} 的网关没有消息`;
      case 'instance':
        return `${about.dc} 的 ${about.instance} 未就绪`;
      case 'approval':
        return `${about.askedBy} 的申请等待审批`;
      case 'leaderless':
        return '没有主控服务器：暂不做任何决定，支付照常进行';
      case 'store':
        return '控制存储空间不足';
      case 'unreadable':
        return `记录 ${about.key} 无法读取`;
    }
  },
  work(work) {
    switch (work.name) {
      case 'move':
        return `${work.unit} 迁移到 ${work.to}`;
      case 'failover':
        return `${work.unit} 从 ${work.from} 故障切换`;
      case 'force-promote':
        return `无证明地在 ${work.to} 启用 ${work.unit}`;
      case 'run-alone':
        return `允许 ${work.unit} 单独确认`;
      case 'restore':
        return '从备份恢复控制存储';
      case 'recover':
        return `从 ${work.from} 重建控制存储`;
      case 'change-user':
        return userChange(work.user, work.change);
      case 'delete':
        return `删除 ${work.kind}/${work.object}`;
      case 'join':
        return `允许一台机器成为 ${work.dc} 的代理`;
      case 'drill':
        return drills.drill.work(work);
    }
  },
  activity(activity) {
    switch (activity.name) {
      case 'serves':
        return '正常服务';
      case 'moves':
        return `正迁往 ${activity.to}`;
      case 'elects':
        return '失去主中心';
      case 'forms':
        return '正在创建';
      case 'silent':
        return '主中心没有消息';
    }
  },
  loss: {
    cost(loss) {
      switch (loss.name) {
        case 'nothing':
          return '不丢失任何数据';
        case 'some':
          return loss.behind ? `最多丢失 ${duration(loss.behind.lag_ms)}的支付` : '未知';
        case 'operators':
          return '等待运维员处理';
        case 'between':
          return '正在更换主中心';
      }
    },
    then: (loss) => ('to' in loss ? `由 ${loss.to} 接管` : ''),
  },
  contact: {
    none: '控制平面没有应答，正在重试…',
    lost: (since) => `控制平面自 ${since} 起没有应答。`,
    asOf: (clock) => `当前显示的是 ${clock} 的状态。`,
    goesOn: '支付不受影响，照常进行。',
    back: '控制平面已恢复应答。',
    missing: '此页面未能加载。',
    reload: '重新加载控制台',
  },
  signIn: { title: '登录', user: '用户名', password: '密码', code: '验证器动态码或恢复码', go: '登录', by: (provider) => `通过 ${provider} 登录` },
  password: {
    title: '设置密码',
    why: (user) => `${user}，您刚才使用的是一次性密码。请设置只有您知道的密码。`,
    old: '当前密码',
    new: '新密码',
    again: '再次输入',
    rule: '至少 12 个字符；几个词连在一起就很好。',
    differ: '两次输入不一致。',
    set: '设置密码',
  },
  account: { until: (moment) => `登录有效至 ${moment}`, change: '修改密码', signOut: '退出登录' },
  factor: {
    title: '双重验证',
    has: '登录时需要验证器的动态码。',
    hasNot: '登录目前只需密码。启用双重验证后，仅凭密码无法登录。',
    scan: '请用手机上的验证器扫描，或手工输入密钥。',
    picture: '供验证器扫描的二维码',
    old: '现有验证器的动态码或恢复码',
    code: '验证器显示的动态码',
    set: '启用',
    recovery: '您的恢复码：',
    once: '仅显示一次。手机丢失时每个恢复码可代替动态码使用一次，请另行妥善保管。',
  },
  tokens: {
    title: '令牌',
    what: '供程序访问使用；执行 dujiang login 后的命令行也使用令牌。',
    none: '没有令牌。',
    used: (moment) => `最近使用 ${moment}`,
    unused: '从未使用',
    until: (moment) => `有效至 ${moment}`,
    end: '作废',
    label: '用途',
    days: '有效天数',
    make: '新建令牌',
    made: '令牌：',
    once: '仅显示一次：dujiang login --with-token',
  },
  overview: {
    title: '总览',
    sentence({ units, others, risk }) {
      const first = others[0];
      if (units === 0) return '还没有单元';
      if (!first) {
        const serve = `全部 ${units} 个单元正常服务`;
        if (!risk) return `${serve}，不会丢失任何数据`;
        return risk.loss.name === 'some'
          ? `${serve}；若失去 ${risk.home}，${risk.unit} 可能丢失部分支付`
          : `${serve}；若失去 ${risk.home}，${risk.unit} 需等待运维员处理`;
      }
      const more = others.length > 1 ? `，另有 ${others.length - 1} 个单元未正常服务` : '';
      const since = `已 ${duration(first.sinceMs)}`;
      switch (first.activity.name) {
        case 'elects':
          return `${first.unit} 失去主中心，正在推选新的主中心，${since}${more}`;
        case 'silent':
          return `${first.unit} 的主中心没有消息${more}`;
        case 'forms':
          return `${first.unit} 正在创建，${since}${more}`;
        default:
          return `${first.unit} 正在更换主中心，${since}${more}`;
      }
    },
    rest({ units, others }, rate) {
      const serving = units - others.length;
      const serve = others.length === 0 || serving === 0 ? '' : `其余 ${serving} 个单元正常服务。`;
      if (!rate) return serve;
      if (rate.answered === 0) return `${serve}当前没有请求。`;
      const failed = rate.failed === 0 ? '无失败' : `其中失败 ${figure(rate.failed)} 个`;
      return `${serve}每秒 ${figure(rate.answered)} 个请求，${failed}。`;
    },
    lately: '最近',
    attention: '需要关注',
    more: (count) => `另外 ${count} 个单元`,
  },
  picture: {
    title: '各数据中心的单元与副本',
    access: '请求接入',
    region: (name) => `区域 ${name}`,
    ifLost: '若失去主中心',
    silent: '没有消息',
    noGateway: '网关没有消息',
    gatewayWell: '网关正常',
    holds: (count) => `${count} 个请求等待`,
    failing: (rate) => `失败 ${rate}/秒`,
    inStep: '同步',
    behind: (ms) => `落后 ${duration(ms)}`,
  },
  legend: {
    requests: '前往所属单元的客户请求',
    home: '主中心及每秒请求数',
    synchronous: '同步副本：提交等待其确认',
    asynchronous: '异步副本：自行跟随',
    moves: '正在迁移或刚刚迁移',
  },
  units: {
    title: '单元',
    none: '还没有单元。',
    unknown: '没有此名称的单元。全部单元：',
    find: '按名称、主中心或应用查找',
    home: '主中心',
    state: '状态',
    epoch: '纪元',
    requests: '请求',
    replicas: '副本',
    durability: '持久性',
    application: '应用',
    slots: '槽位',
    history: '历史',
  },
  durability: { zero: '零丢失', bounded: '有限丢失', degraded: '已降级', unknown: '未知' },
  replicas: {
    unknown: '没有消息',
    init: '正在创建',
    clone: '正在复制',
    rewind: '正在回退',
    rebuild: '正在重建',
    damaged: '已损坏',
    stopped: '已停止',
    starting: '正在启动',
    detached: '已脱离',
    follows: '跟随中',
    connecting: '正在连接',
    primary: '主中心',
    closed: '主中心，未开放',
  },
  links: { synchronous: '同步', asynchronous: '异步', none: '无数据到达' },
  replica: {
    place: '数据中心',
    copies: '复制方式',
    bytes: '落后',
    time: '时间',
    transfers: '笔数',
    position: '日志位置',
    note: '代理报告',
  },
  move: {
    ask: '迁移…',
    atWork: '该单元有操作正在进行',
    title: (unit) => `迁移 ${unit}`,
    where: (home) => `当前主中心为 ${home}。迁往何处？`,
    ready: '已就绪',
    will: '将会发生',
    steps: (from, to, epoch) => [
      '网关让该单元的请求等待。',
      `${from} 完成已开始的交易并关闭数据库。`,
      `${to} 证明拥有全部支付后，以纪元 ${epoch} 开始服务。`,
      '等待中的请求转到新主中心。',
    ],
    back: '客户通常只感到不到一秒的等待。新主中心启用之前都可以退回。',
    go: (unit, to) => `将 ${unit} 迁往 ${to}`,
  },
  states: { awaiting: '等待审批', pending: '即将开始', running: '进行中', succeeded: '完成', failed: '失败' },
  operations: {
    title: '操作',
    none: '还没有任何迁移、故障切换或演练。',
    unknown: '没有此名称的记录。',
    what: '内容',
    outcome: '结果',
    began: '开始',
    took: '用时',
    askedBy: '申请人',
    askedFor: (by, at) => `由 ${by} 于 ${at} 申请。`,
    steps: '步骤',
  },
  approval: {
    waiting: '等待第二人审批',
    askedBy: (name) => `由 ${name} 申请。`,
    by: (name) => `由 ${name} 批准。`,
    until: (moment) => `可在 ${moment} 之前批准。`,
    another: '必须由其他人审批',
    look: '查看并审批…',
    missing: (dc) => `${dc} 可能缺少`,
    transfers: (count) => `${count} 笔转账`,
    unheard: (ms) => `以及最后一次报告之后 ${duration(ms)}内确认的内容`,
    unknown: '未知：双方都没有消息。',
    alone: (home) => `此后主中心单独确认支付：若在其他副本恢复同步之前失去 ${home}，其已确认的支付将一并丢失。`,
    why: '无法证明的原因',
    expires: '审批截止',
    approve: '批准',
    refuse: '拒绝',
    withdraw: '撤回',
    needed: '需由另一人批准后才会执行；逾期未批准则作废。',
    firstHalf: (name) => `${name} 的一次性密码前半部分：`,
    secondHalf: (name) => `已执行。${name} 的一次性密码后半部分：`,
    halves: '仅显示一次。申请人与审批人各知一半，只有用户本人得到全部，输入时以连字符相连。',
  },
  evidence: {
    title: '证据',
    none: '没有相关的签名报告。',
    recovery: '各层恢复服务所用时间',
    timeline: '时间线',
    after: '秒',
    layer: '层',
    detail: '说明',
    requests: (held, ms, failed) =>
      held === 0 && failed === 0 ? '没有请求等待或失败。' : `${held} 个请求等待，最长 ${duration(ms)}；${failed} 个失败。`,
    books: '账目',
    found: (acknowledged, violations, unknown, lost) =>
      `已确认支付 ${acknowledged} 笔，丢失 ${lost} 笔，违规 ${violations} 项，结果未知 ${unknown} 笔`,
    figures: '指标',
    limit: (limit) => `上限 ${limit}`,
    rules: '安全规则',
    signed: (moment) => `结束于 ${moment}。签名密钥`,
    check: '持有密钥者可用以下命令核验：',
    save: '保存报告',
  },
  layers: { control: '控制', data: '数据', access: '接入', application: '应用' },
  audit: {
    title: '审计',
    none: '没有符合条件的记录。',
    at: '时间',
    user: '用户',
    action: '动作',
    object: '对象',
    result: '结果',
    from: '来源',
    find: '查找',
    change: '变更',
    before: '变更前',
    after: '变更后',
    results: { done: '完成', awaiting: '等待审批', begun: '已开始' },
    via: { certificate: '证书', session: '控制台', password: '密码', provider: '身份提供方', token: '令牌' },
  },
  users: {
    title: '用户',
    add: '添加用户',
    name: '用户名',
    display: '姓名',
    roles: '角色',
    places: '仅限单个数据中心的角色',
    since: '创建时间',
    change: '修改',
    active: '正常',
    disabled: '禁止登录',
    invited: '使用一次性密码',
    program: '程序',
    secured: '正常，已启用双重验证',
    service: '程序：使用令牌，没有密码',
    locked: (moment) => `锁定至 ${moment}`,
    disable: '禁止登录',
    reset: '新的一次性密码',
    save: '保存',
    secret: (name) => `${name} 的一次性密码：`,
    once: '仅显示一次，在用户设置自己的密码之前有效。',
  },
};
