
// Settings for altmail, at the end of /etc/roundcube/config.inc.php. See docs/webmail.md.
$config['db_dsnw'] = 'sqlite:////var/lib/roundcube/db/roundcube.db?mode=0640';
$config['imap_host'] = 'ssl://mail.example.se:993';
$config['smtp_host'] = 'ssl://mail.example.se:465';
$config['plugins'][] = 'altmail';
// The user name becomes the sender, so it must be a whole address.
$config['login_username_filter'] = 'email';
// Roundcube's own limit counts by user name, so a guesser could lock out that user.
$config['login_rate_limit'] = 0;
// App passwords then work even with login.offer_scram.
$config['smtp_auth_type'] = 'PLAIN';
