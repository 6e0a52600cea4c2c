<?php
// Edits scripts with Net_Sieve, the library of Roundcube's filter editor.
// Arguments: host, port, user. Standard input: the password, then the script.
require 'Net/Sieve.php';

function must($result) {
    if (is_a($result, 'PEAR_Error')) {
        fwrite(STDERR, $result->getMessage() . "\n");
        exit(1);
    }
    return $result;
}

$password = rtrim(fgets(STDIN), "\n");
$script = stream_get_contents(STDIN);
$sieve = new Net_Sieve();
must($sieve->connect($argv[1], (int)$argv[2], ['ssl' => ['verify_peer' => false, 'verify_peer_name' => false]], true));
must($sieve->login($argv[3], $password, 'PLAIN'));
echo 'fileinto: ', $sieve->hasExtension('fileinto') ? 'yes' : 'no', "\n";
echo 'refused: ', $sieve->installScript('bad', "keep;\r\nnosuch;\r\n")->getMessage(), "\n";
must($sieve->installScript('Réglages "2"', $script, true));
must($sieve->removeScript('first'));
echo 'scripts: ', implode(', ', must($sieve->listScripts())), "\n";
echo 'active: ', must($sieve->getActive()), "\n";
echo 'text: ', must($sieve->getScript('Réglages "2"')), "\n";
must($sieve->disconnect());
