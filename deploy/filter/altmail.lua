-- Lets a node renew the classifiers of classifier.conf, and check lessons against them.
-- The client is frontend/smtp/junk/controller.go. docs/design/receiving.md has the design.
--
-- Redis must have "maxmemory-policy allkeys-lfu" and "lfu-decay-time 0". Lessons full of made-up
-- words then neither stop the learning nor push out the tokens that real mail uses.

local lua_redis = require 'lua_redis'

local function read_header(task, name)
  return tostring(task:get_request_header(name) or '')
end

-- A lesson may have this many words. rspamd keeps at most about 1,200 of each part, so that suffices
-- for a text and its HTML form. Each word costs a key in Redis.
local max_lesson_words = 2500

local function is_too_long(task)
  local words = #(task:get_meta_words('raw') or {})
  for _, part in ipairs(task:get_text_parts() or {}) do
    words = words + part:get_words_count()
  end
  return words > max_lesson_words
end

-- is_chosen reports whether the named classifier judges a request. Only lessons name a classifier.
local function is_chosen(task, name)
  local named = read_header(task, 'Classifier')
  if named == '' then
    return name == 'bayes'
  end
  return named == name and not is_too_long(task)
end

-- may_learn applies the header Altmail-Require of a lesson. "undisputed" declines a lesson that the
-- classifier contradicts, and "confirmed" also one about which it is unsure.
local function may_learn(task, is_spam)
  if is_too_long(task) then
    return false
  end
  local required = read_header(task, 'Altmail-Require')
  local same, opposite = 'BAYES_HAM', 'BAYES_SPAM'
  if is_spam then
    same, opposite = opposite, same
  end
  if required == 'undisputed' then
    return not task:has_symbol(opposite)
  end
  if required == 'confirmed' then
    return task:has_symbol(same)
  end
  return true
end

-- The following scripts run in Redis. rspamd counts a classifier's lessons in the hash RS. Our field
-- "generation" in it names the sample, so that the node notices when Redis has lost its data.

-- begin empties the classifier "next".
local begin = [[
redis.call('SELECT', 1)
redis.call('FLUSHDB', 'ASYNC')
redis.call('HSET', 'RS', 'generation', ARGV[1])
]]

-- activate replaces the classifier "bayes" by "next", unless that has been lost meanwhile.
local activate = [[
redis.call('SELECT', 1)
if redis.call('HGET', 'RS', 'generation') == ARGV[1] then
  redis.call('SWAPDB', 0, 1)
  redis.call('FLUSHDB', 'ASYNC')
end
]]

-- describe returns the state of the classifier "bayes". It ends each of the scripts.
local describe = [[
redis.call('SELECT', 0)
local fields = redis.call('HMGET', 'RS', 'generation', 'learns_spam', 'learns_ham')
return { fields[1] or '', fields[2] or '0', fields[3] or '0' }
]]

local redis_params

-- make_endpoint returns an endpoint of the controller that runs a script.
local function make_endpoint(script)
  local function handle_request(task, connection, query)
    local function send_reply(err, fields)
      if err then
        connection:send_error(503, 'Redis has failed')
        return
      end
      connection:send_ucl({
        renewable = true,
        generation = fields[1],
        spam = tonumber(fields[2]),
        ham = tonumber(fields[3]),
      })
    end

    redis_params = redis_params or lua_redis.parse_redis_server('altmail')
    local arguments = { script, '0', query.generation or '' }
    if not lua_redis.redis_make_request(task, redis_params, nil, true, send_reply, 'EVAL', arguments) then
      send_reply('no connection')
    end
  end

  return { handler = handle_request, enable = true }
end

rspamd_plugins.altmail = {
  is_chosen = is_chosen,
  may_learn = may_learn,
  webui = {
    state = make_endpoint(describe),
    begin = make_endpoint(begin .. describe),
    activate = make_endpoint(activate .. describe),
  },
}
