<?php

// This Roundcube plugin sends the visitor's address to the IMAP server before each login.
// Install it as /var/lib/roundcube/plugins/altmail/altmail.php. See docs/webmail.md.
class altmail extends rcube_plugin
{
    public function init()
    {
        $this->add_hook('storage_connect', [$this, 'name_visitor']);
    }

    public function name_visitor($options)
    {
        // remote_addr believes X-Forwarded-For only from the hosts in proxy_whitelist.
        $options['preauth_ident'] = ['x-originating-ip' => rcube_utils::remote_addr()];
        return $options;
    }
}
